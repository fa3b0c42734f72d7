//! Compares the hit ratios of the eviction policies with each other and with their exact versions.

mod contest;
mod exact;
mod quality;
mod sizes;
mod table;
mod trace;
