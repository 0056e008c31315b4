//! Real nodes on simulated machines, in virtual time.

#![cfg(test)]

mod audit;
mod backup;
mod cluster;
mod proxy;
