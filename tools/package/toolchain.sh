# Installs tools, and sets up cargo for an architecture. Scripts source this file from the top of the repository, and
# define `fail`.

PROGRAMS=(graven gravenctl gravenutl graven-disk graven-bench)
native_arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')

is_static() { [[ $(LC_ALL=C readelf --program-headers --dynamic "$1") != *@(INTERP|NEEDED)* ]]; }

need() { # COMMAND DEBIAN_PACKAGE...: installs the packages if the command is missing and apt-get may be used
	command -v "$1" >/dev/null && return
	[ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || fail "missing: $1 (on Debian: ${*:2})"
	apt-get update -q >/dev/null
	DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${@:2}" >/dev/null
}

need_conda() { # PACKAGE=VERSION...: installs the packages from conda-forge, once, and puts them on the PATH
	local package prefix
	for package in "$@"; do
		prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/conda/${package/=/-}")
		if [ ! -f "$prefix.installed" ]; then
			command -v micromamba >/dev/null || fail "missing: micromamba, which installs $package"
			rm -rf "$prefix"
			micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$package" >&2
			touch "$prefix.installed"
		fi
		PATH=$prefix/bin:$PATH
	done
}

# Sets `machine` (as Rust names it), `debian_arch`, `binutils` (the prefix of gcc and strip) and `built` (where profiles are
# built).
select_arch() { # ARCH
	debian_arch=$1
	case $1 in
	amd64) machine=x86_64 ;;
	arm64) machine=aarch64 ;;
	ppc64le) machine=powerpc64le debian_arch=ppc64el ;;
	*) fail "--arch is amd64, arm64 or ppc64le, not $1" ;;
	esac
	binutils= built=${CARGO_TARGET_DIR:-$PWD/target}
	[ "$1" = "$native_arch" ] || binutils=$machine-linux-gnu- built=$built/$1/$machine-unknown-linux-gnu
}

# Makes cargo build for the architecture. Another one than the machine's gets a target directory of its own.
use_toolchain() { # ARCH
	select_arch "$1"
	[ -n "$binutils" ] || return 0
	need "${binutils}gcc" "gcc-${machine/_/-}-linux-gnu" "libc6-dev-$debian_arch-cross"
	local triple=$machine-unknown-linux-gnu
	export CARGO_TARGET_DIR=${built%/*} CARGO_BUILD_TARGET=$triple
	export "CARGO_TARGET_${machine^^}_UNKNOWN_LINUX_GNU_LINKER=${binutils}gcc"
	[ -d "$(rustc --print target-libdir --target "$triple")" ] || rustup target add "$triple" >&2 || build_std
}

# Where rustup cannot get the target's standard library, cargo compiles it from conda-forge's copy of the sources.
build_std() {
	local version sources
	version=$(rustc --version | cut -d' ' -f2)
	sources=$CARGO_TARGET_DIR/rust-src-$version
	command -v micromamba >/dev/null || fail "Rust has no standard library for $CARGO_BUILD_TARGET"
	echo "compiling the standard library for $CARGO_BUILD_TARGET from its sources" >&2
	[ -d "$sources" ] || micromamba create -q -y -p "$sources" -c conda-forge --no-deps "rust-src=$version" >&2
	export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_abort
	export __CARGO_TESTS_ONLY_SRC_ROOT=$sources/lib/rustlib/src/rust/library
}
