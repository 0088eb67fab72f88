//! Booting over IPv6, with the real program, real clients and real relays. Wireshark's decoder judges the packets.

mod dhclient;
mod frames;
mod guide;
mod neighbours;
mod only;
mod relays;
mod routers;
mod switch;
