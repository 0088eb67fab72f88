//! The last release and this program boot each other.
