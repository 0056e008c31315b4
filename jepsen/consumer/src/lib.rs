//! Frozen code written against each released API. If it stops compiling, fix the library that it uses.

// Everything is private and unused, so the compiler checks it without generating code.
#![allow(dead_code, deprecated, reason = "the code only has to compile")]

mod release_6d50f151;
mod release_7885a45a;
mod release_ff765750;
