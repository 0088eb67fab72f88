//! Tests of the core: rules of the standard, packets of real firmware, hostile input, and a simulation of many nodes.

mod authority;
mod bench;
mod configure;
mod damaged;
mod fabrics;
mod hostile;
mod interop;
mod ipv6;
mod members;
mod neighbours;
mod newcomers;
mod observe;
mod plans;
mod port;
mod proxy_arp;
mod pxe_requests;
mod replies;
mod rules;
mod second_fabric;
mod simulation;
mod site;
mod standing;
mod takeover;
mod visitors;
