//! Checks of the repository that start no server: source rules, generated pages, the test vectors
//! of the protocol documentation, and the files in `tuning/`.

mod commands_page;
mod flags_page;
mod golden_frames;
mod hardening;
mod manual;
mod tidy;
mod tuning;
