//! `holdfast claim move`. An incomplete move lowers the cluster's health, so these scenarios run alone.

mod concurrent;
mod interruptions;
mod kinds;
mod pause;
mod support;
