//! What earlier releases offered and stored keeps working.
