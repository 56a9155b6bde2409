//! Clusters of real processes under faults, and checkers of what their clients saw.
