//! Who belongs to a new cluster, by the DNS or by a discovery service.
