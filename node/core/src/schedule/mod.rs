//! The types of schedules, with their encoding and limits. [`schedules`](crate::schedules) makes the decisions.

pub(crate) mod calendar;
pub(crate) mod handover;
pub(crate) mod record;
