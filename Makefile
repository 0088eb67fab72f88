# The commands that a person types. Everything else is cargo's.
SHELL := /bin/bash
PREFIX ?= /usr/local
HOST := $(shell uname -m)
# For `build`, `install` and `packages`: amd64 or arm64. Only the command line sets it, because other tools export ARCH.
ARCH := $(HOST)
MACHINE := $(subst arm64,aarch64,$(subst amd64,x86_64,$(subst x86-64,x86_64,$(ARCH))))
CROSS := $(filter-out $(HOST),$(MACHINE))
TARGET := $(HOST)-unknown-linux-musl
# Kernels, root filesystems and servers for the lab, shared by all checkouts.
export BOOTFABRIC_ASSETS ?= $(or $(ASSETS),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/bootfabric)
export CARGO_BUILD_TARGET := $(TARGET)
BUILT := target/$(MACHINE)-unknown-linux-musl/release
PROGRAM := $(BUILT)/bootfabric
# The same version for this computer. It writes the manual pages of packages for another one.
NATIVE := $(if $(CROSS),target/$(TARGET)/release/bootfabric)
# For `--version`: see build.rs. Without git, you can set it.
build packages bench: export BOOTFABRIC_COMMIT ?= $(shell [ -e .git ] && git describe --always --dirty --abbrev=7 --exclude='*')
# Optimising the program as a whole makes it smaller, and takes many minutes on one processor.
ifneq ($(filter packages bench,$(MAKECMDGOALS)),)
export CARGO_PROFILE_RELEASE_LTO ?= fat
endif
# Each Rust release formats and lints a little differently. The code follows this one.
RUST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
TIME := 60
PACKAGES := target/packages$(if $(CROSS),-$(MACHINE))
# Root's PATH may lack the directories of ip, tcpdump and depmod.
# An unpacked server comes before an installed one, which AppArmor may confine.
export PATH := $(BOOTFABRIC_ASSETS)/servers/bin:$(PATH):/usr/sbin:/sbin
# Some scripts pass commands to other shells in single quotes, on purpose (SC2016).
SHELLCHECK := shellcheck --exclude=SC2016 $(wildcard src/*/*/*.sh tests/*.sh tests/*/*.sh tests/it/*/*/*.sh packaging/*.sh packaging/debian/p*)

.PHONY: help build install packages demo distributions quick test check verify soak debian-archive requirements long-setup fuzz docs bench clean

help: ## print this text
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

build: ## build the program, statically linked (ARCH=arm64 or amd64 for other machines)
	@tests/setup.sh build
	packaging/cargo-for.sh $(MACHINE) build --release
	@packaging/boot-parts.sh $(MACHINE) $(BUILT)

# For another architecture it installs only what images need.
install: ## install what `make build` built, and its manual (PREFIX, DESTDIR, ARCH)
	@[ -e $(PROGRAM) ] || { echo "Run 'make build$(if $(CROSS), ARCH=$(ARCH))' first." >&2; exit 1; }
	$(if $(CROSS),,packaging/install.sh $(PROGRAM) $(PREFIX)/ $(DESTDIR))
	@for file in $(if $(CROSS),$(PROGRAM)) $(BUILT)/busybox; do \
		[ ! -e $$file ] || install -v -D -t $(DESTDIR)$(PREFIX)/lib/bootfabric/$(MACHINE) $$file || exit; \
	done
	$(if $(CROSS),@packaging/install-loaders.sh $(BUILT) $(DESTDIR)$(PREFIX))

# With PROGRAM=FILE it packs that file and builds nothing. Earlier packages are removed only from the default directory.
packages: $(if $(filter file,$(origin PROGRAM)),build) ## write a .deb, an .rpm and a tar to target/packages (ARCH)
	@tests/setup.sh packages
	@$(if $(filter file,$(origin PACKAGES)),rm -rf $(PACKAGES))
	$(if $(CROSS),$(if $(filter file,$(origin NATIVE)),cargo build --release))
	@NATIVE='$(NATIVE)' packaging/build.sh '$(PROGRAM)' '$(PACKAGES)'

demo: ## boot two virtual machines, BIOS and UEFI (KEEP=DIR keeps the consoles)
	@tests/setup.sh demo
	@tests/assets.sh kernel debian >/dev/null & assets=$$!; \
	$(MAKE) --no-print-directory build ARCH=$(HOST) || { kill $$assets 2>/dev/null; exit 1; }; wait $$assets
	target/$(TARGET)/release/bootfabric lab try $(BOOTFABRIC_ASSETS)/debian-root.tar $(if $(KEEP),--keep '$(KEEP)') -- \
		--kernel $(BOOTFABRIC_ASSETS)/kernel/current --modules virtio --fast

distributions: ## build and boot Rocky 9 and 10, AlmaLinux, Ubuntu and a bootc image (NAMES='rocky alma')
	@tests/setup.sh distributions
	@$(MAKE) --no-print-directory build ARCH=$(HOST)
	tests/distributions.sh target/$(TARGET)/release/bootfabric $(NAMES)

check: ## check formatting, lints, links in comments, and the licences of libraries
	@tests/setup.sh check
	@[[ $$(rustc -V) == "rustc $(RUST)."* ]] || echo "Note: the code follows the lints of Rust $(RUST): set RUSTUP_TOOLCHAIN=$(RUST)."
	cargo fmt --all -- --check
	tests/one-binding.py fabric netlab pxe src tests
	cargo clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --document-private-items
	cargo deny --locked check licenses bans sources
	@$(SHELLCHECK)
	tests/page/lint.sh
	pyflakes3 tests/*.py tests/bench/*.py tests/it/*/*/*.py

quick: ## run the tests that need no root: cores, simulations and commands
	@tests/setup.sh quick
	@tests/run.sh --quick

# Installing packages and making the roots leaves a processor idle, so the program and the tests are compiled meanwhile.
test: requirements ## run the tests for every day: those of `quick`, namespaces and machines
	@{ tests/setup.sh test && tests/assets.sh kernel debian busybox >/dev/null; } & setup=$$!; \
	cargo test --no-run --workspace & tests=$$!; \
	$(MAKE) --no-print-directory build ARCH=$(HOST); built=$$?; \
	wait $$tests || built=$$?; wait $$setup && exit $$built
	@tests/run.sh

verify: long-setup ## prove what only an emulated machine or a crowd can prove, in about an hour
	@tests/run.sh --verify

soak: long-setup ## run the other long tests, for hours (PART=2/4, CONTINUE=1)
	@tests/released/build.sh >/dev/null
	@tests/run.sh --rest $(if $(CONTINUE),--continue) $(if $(PART),--partition hash:$(PART))

debian-archive: requirements ## boot what today's Debian testing and backports contain
	@tests/setup.sh test
	@tests/run.sh --archive

requirements:
	@tests/setup.sh requirements
	@tests/requirements.sh

long-setup: requirements
	@tests/setup.sh soak
	@tests/assets.sh kernel debian busybox foreign >/dev/null
	@tests/arm64/prepare.sh
	@tests/released/build.sh --unoptimised >/dev/null

fuzz: ## fuzz each of our parsers for TIME seconds (default 60; TARGETS='dhcp tar')
	@tests/setup.sh fuzz
	@tests/fuzz/run.sh $(TIME) $(TARGETS)

docs: ## build the manual as a website in target/book/html
	@packaging/book.sh

bench: build ## measure the program of the packages, and write the tables of docs/internals/benchmarks.md (ONLY='login swarm')
	@tests/setup.sh bench
	@tests/assets.sh kernel debian busybox >/dev/null
	@tests/bench/run.sh $(PROGRAM) $(ONLY)

clean: ## remove what was built here (not ~/.cache/bootfabric)
	cargo clean
