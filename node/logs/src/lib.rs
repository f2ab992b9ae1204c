//! Searches the log files of apps and load balancers.
