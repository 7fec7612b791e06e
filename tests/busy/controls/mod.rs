//! Histories that must fail, which show that each check works.

mod live;
mod synthetic;
