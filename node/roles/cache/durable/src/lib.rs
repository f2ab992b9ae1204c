//! Durable Redis: the cache's engine, replicated through a journal.
