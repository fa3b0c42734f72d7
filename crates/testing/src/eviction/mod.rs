//! Compares the hit ratios of the shard's eviction policies with each other, and with reference
//! caches that implement a policy exactly, such as true LRU.

mod contest;
mod exact;
mod quality;
mod sizes;
mod table;
mod trace;
