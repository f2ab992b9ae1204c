//! Reads certificate chains and private keys as CAs send them and people save them.
