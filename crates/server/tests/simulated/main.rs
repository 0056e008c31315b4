//! Real nodes on simulated machines, in virtual time.

#![cfg(test)]

mod admin;
mod archive;
mod assessment;
mod audit;
mod backup;
mod cluster;
mod holds;
mod proxy;
mod range_workers;
mod recover;
mod rejoin;
mod revocations;
mod space;
mod streams;
