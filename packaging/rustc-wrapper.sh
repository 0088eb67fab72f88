#!/bin/sh
# Runs rustc for the crates of this workspace, with what a Cargo profile cannot say.

# Rust's own linker is faster than the system's. In a program without symbols it also merges equal
# functions. Some distributions pack Rust without it.
case "$* " in
    *" --target x86_64-unknown-linux-musl "*)
        lld=$("$1" --print sysroot)/lib/rustlib/x86_64-unknown-linux-gnu/bin/gcc-ld
        if [ -d "$lld" ]; then
            set -- "$@" -C link-arg=-fuse-ld=lld -C "link-arg=-B$lld"
            case "$* " in *" strip=symbols "*) set -- "$@" -C link-arg=-Wl,--icf=all ;; esac
        fi
        ;;
esac

# Two options make the program smaller. With the first, functions call each other directly instead of through a table. A static
# program binds nothing late, so it loses no protection. With the second, only functions that can unwind get a table for that.
case "$* " in
    *"-linux-musl "*" strip=symbols "*) set -- "$@" -C relro-level=partial -C force-unwind-tables=no ;;
esac

exec "$@"
