//! Integration tests of the engine, without I/O: one binary, one module per feature.

mod held_back;
mod inline;
mod long_values;
mod pipelines;
mod stream_removal;
mod transactions;
mod two_nodes;
