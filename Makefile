# The commands that a person types. Everything else is cargo's.
SHELL := /bin/bash
PREFIX ?= /usr/local
TARGET := $(shell uname -m)-unknown-linux-musl
# Kernels, root filesystems and servers for the lab, shared by all checkouts.
export BOOTFABRIC_ASSETS ?= $(or $(ASSETS),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/bootfabric)
export CARGO_BUILD_TARGET := $(TARGET)
PROGRAM := target/$(TARGET)/release/bootfabric
# For `--version`: see build.rs. Without git, you can set it.
build bench: export BOOTFABRIC_COMMIT ?= $(shell [ -e .git ] && git describe --always --dirty --abbrev=7 --exclude='*')
# Each Rust release formats and lints a little differently. The code follows this one.
RUST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
PACKAGES := target/packages
# Root's PATH may lack the directories of ip, tcpdump and depmod.
export PATH := $(PATH):/usr/sbin:/sbin:$(BOOTFABRIC_ASSETS)/servers/bin
# Some scripts pass commands to other shells in single quotes, on purpose (SC2016).
SHELLCHECK := shellcheck --exclude=SC2016 $(wildcard .cargo/*.sh src/*/*/*.sh tests/*.sh tests/*/*.sh .packaging/*.sh .packaging/debian/p*)

.PHONY: help build install packages demo test check soak bench clean setup assets

help: ## print this text
	@grep -E '^[a-z]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 10

build: ## build the program, statically linked
	@tests/setup.sh build
	cargo build --release

install: ## install what `make build` built, and its manual (PREFIX, DESTDIR)
	@[ -e $(PROGRAM) ] || { echo "Run 'make build' first." >&2; exit 1; }
	.packaging/install.sh $(PROGRAM) $(PREFIX)/ $(DESTDIR)

# With PROGRAM=FILE it packs that file and builds nothing. Earlier packages are removed only from the default directory.
packages: $(if $(filter file,$(origin PROGRAM)),build) ## write a .deb, an .rpm and a tar to target/packages
	@tests/setup.sh packages
	@$(if $(filter file,$(origin PACKAGES)),rm -rf $(PACKAGES))
	@.packaging/build.sh '$(PROGRAM)' '$(PACKAGES)'

# Built as for the tests, so that `make test` need not build again; --examples makes cargo choose the same features of libraries.
demo: ## boot two virtual machines, BIOS and UEFI (KEEP=DIR keeps the consoles)
	@tests/setup.sh demo
	@tests/assets.sh kernel debian >/dev/null & assets=$$!; \
	cargo build --profile ci --workspace --bins --examples || { kill $$assets 2>/dev/null; exit 1; }; wait $$assets
	target/$(TARGET)/ci/bootfabric lab try $(BOOTFABRIC_ASSETS)/debian-root.tar $(if $(KEEP),--keep '$(KEEP)') -- \
		--kernel $(BOOTFABRIC_ASSETS)/kernel/current --modules virtio --fast

check: ## check formatting and lints
	@tests/setup.sh check
	cargo fmt --all -- --check
	cargo clippy --workspace --all-targets --profile ci -- -D warnings
	@if command -v shellcheck >/dev/null; then $(SHELLCHECK); else echo "Scripts are not checked yet: that needs shellcheck."; fi
	tests/page/lint.sh
	pyflakes3 tests/bench/*.py

# Installing packages and making the roots leaves a processor idle, so the lints run meanwhile.
test: ## run all tests: core, simulation, loopback, namespaces, machines
	@tests/setup.sh check
	@{ tests/setup.sh test && tests/assets.sh kernel debian busybox >/dev/null; } & setup=$$!; \
	if [[ $$(rustc -V) == "rustc $(RUST)."* ]]; then \
		$(MAKE) --no-print-directory check; \
	else \
		echo "Formatting and lints are not checked: they need Rust $(RUST). Run 'RUSTUP_TOOLCHAIN=$(RUST) make check'."; \
	fi; checked=$$?; wait $$setup && exit $$checked
	@$(SHELLCHECK)
	@tests/run.sh

soak: ## run the tests that take too long for `make test`
	@tests/setup.sh soak
	@tests/assets.sh kernel debian busybox foreign >/dev/null
	@tests/released/build.sh >/dev/null
	@tests/run.sh --soak

bench: ## measure, as ratios within one run
	@tests/setup.sh bench
	@tests/assets.sh kernel debian busybox >/dev/null
	cargo bench --workspace --bench '*'

clean: ## remove what was built here (not ~/.cache/bootfabric)
	cargo clean

# Targets of an earlier release. The help omits them, because each target above sets up what it needs.
setup:
	@echo "Note: 'make setup' still works, but 'make build', 'make demo' and 'make test' install what they need." >&2
	@tests/setup.sh test

assets:
	@echo "Note: 'make assets' still works, but 'make demo' and 'make test' make the assets that they need." >&2
	@tests/setup.sh demo
	@tests/assets.sh kernel debian busybox
