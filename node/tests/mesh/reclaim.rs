//! Disk space is given back.
