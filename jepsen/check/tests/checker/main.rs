//! The checkers on correct and on faulty histories.

mod binary;
mod exactness;
mod model;
mod planted;
mod properties;
mod tale;
mod twin;
