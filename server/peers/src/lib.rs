//! etcd's protocol between members: streams, pipeline, snapshots, probes.
