//! Former names of public items.

#[doc(hidden)]
#[deprecated(note = "use `BucketStream`")]
pub type Arriving<R> = crate::BucketStream<R>;
#[doc(hidden)]
#[deprecated(note = "use `StreamedBucket`")]
pub type Arrived = crate::StreamedBucket;
