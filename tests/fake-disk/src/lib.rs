//! For tests: the fake disk under the log and the engine, with injected faults and power cuts.
