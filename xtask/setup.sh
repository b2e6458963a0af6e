#!/usr/bin/env bash
# Installs the missing test tools on Debian or Ubuntu, as root or through sudo: setup.sh [EXTRA]...
#
# An EXTRA is a suite with tools of its own (auditable, console, deny, deployment, dist, frameworks, lint) or a PostgreSQL major version. On other
# systems it only lists the missing packages. With COUNTERSIGN_TEST_INSTALL=0 it does nothing.
set -euo pipefail
[ "${COUNTERSIGN_TEST_INSTALL:-1}" != 0 ] || exit 0
cd "$(dirname "$0")/.."
tools=$PWD/target/tools
export PATH=$tools/bin:$PATH:/usr/sbin
nextest_release=0.9.132
deny_release=0.19.0
auditable_release=0.7.7
actionlint_release=1.7.12
helm_release=4.2.0
syft_release=1.44.0

has() { command -v "$1" > /dev/null; }
in_apt() { [[ $(LC_ALL=C apt-cache policy "^$1\$") =~ Candidate:\ [0-9] ]]; }

# need PACKAGE COMMAND...: marks PACKAGE for installation unless COMMAND succeeds.
packages=()
need() { "${@:2}" > /dev/null 2>&1 || packages+=("$1"); }

# With micromamba, services/fetch.sh downloads PostgreSQL on first use.
servers=()
need_postgres() { has micromamba || [ -x "/usr/lib/postgresql/$1/bin/initdb" ] || servers+=("postgresql-$1"); }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

apt_install() {
    as_root env DEBIAN_FRONTEND=noninteractive apt-get -q -y install --no-install-recommends "$@"
}

install_packages() {
    local package
    echo "installing: ${packages[*]} ${servers[*]}"
    as_root apt-get -q update
    apt_install "${packages[@]}"
    # Tests start their own instances, so turn off the system services that were just installed.
    for package in "${packages[@]}"; do
        if [[ $package =~ ^(nginx|prometheus|pgbouncer)$ && -d /run/systemd/system ]]; then
            as_root systemctl disable --now "$package"
        fi
    done
    for package in "${servers[@]}"; do
        if ! in_apt "$package"; then
            echo "this distribution has no $package; adding the PostgreSQL project's APT repository"
            apt_install postgresql-common gnupg
            as_root /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
        fi
        if ! in_apt "$package"; then
            echo "APT still has no $package. Check that this machine reaches that repository," \
                "or install micromamba, which gets PostgreSQL from conda-forge." >&2
            exit 1
        fi
        apt_install "$package"
    done
}

# check_toolchain NAME COMMAND...: warns unless the first version that COMMAND prints is at least NAME's in mise.toml.
check_toolchain() {
    local needed found=none
    needed=$(sed -En "s/^$1 = \"[a-z-]*([0-9.]+)\"/\1/p" .config/mise.toml)
    if [[ $("${@:2}" 2> /dev/null) =~ (^v|\ go|\ )([0-9][0-9.]*) ]]; then
        found=${BASH_REMATCH[2]}
        if printf '%s\n' "$needed" "$found" | sort -CV; then return; fi
    fi
    echo "warning: the tests need $1 $needed or later, and found $found. Install it, for example with 'mise install'." >&2
}

# install_tool NAME CONDA_PACKAGE COMMAND...: takes conda-forge's build if possible, because COMMAND compiles for minutes.
install_tool() {
    echo "installing $2"
    rm -rf "${tools:?}/$1"
    mkdir -p "$tools/bin"
    { has micromamba && micromamba create --quiet --yes --prefix "$tools/$1" --override-channels \
        --channel conda-forge "$2"; } || GOBIN=$tools/$1/bin "${@:3}"
    ln -sf "$tools/$1/bin/$1" "$tools/bin/$1"
}

install_cargo_tool() {
    install_tool "$1" "$1=$2" cargo install --quiet --locked --debug --root "$tools/$1" "$1@$2"
}

# need_go_tool NAME CONDA_NAME MODULE RELEASE
need_go_tool() {
    has "$1" || install_tool "$1" "$2=$4" go install "$3/cmd/$1@v$4"
}

for program in curl eatmydata git make mount nginx openssl patch perl pgbouncer prometheus strace unzip; do
    need "$program" has "$program"
done
need build-essential has c++
need ca-certificates has update-ca-certificates
need libfaketime compgen -G '/usr/lib/*/faketime/libfaketime.so.1'
need postgresql-client has psql
need procps type -P kill
need util-linux has setpriv
need bsdutils has script
need zlib1g-dev test -e /usr/include/zlib.h
need_postgres "${COUNTERSIGN_TEST_POSTGRES_VERSION:-16}"
need_postgres 15
for extra in "$@"; do
    case $extra in
        console)
            need chromium has chromium
            need jq has jq
            ;;
        auditable | deny) ;; # Installed below, once there is a compiler.
        deployment) need systemd has systemd-analyze ;;
        dist) need binutils has readelf ;;
        frameworks)
            need php-cli has php
            need php-codesniffer has phpcs
            need php-pgsql php --ri pdo_pgsql
            need puma has puma
            need rubocop has rubocop
            need ruby-activerecord gem contents activerecord
            need ruby-pg gem contents pg
            need ruby-railties gem contents railties
            ;;
        lint) need shellcheck has shellcheck ;;
        16 | 17 | 18) need_postgres "$extra" ;;
        *)
            echo "unknown argument '$extra'; use auditable, console, deny, deployment, dist, frameworks, lint, 16, 17 or 18" >&2
            exit 2
            ;;
    esac
done

if ((${#packages[@]} + ${#servers[@]} > 0)); then
    if has apt-get && as_root true; then
        install_packages
    else
        echo "warning: installing packages needs apt-get, and root or sudo." \
            "Tests that use these will fail: ${packages[*]} ${servers[*]}" >&2
    fi
fi
check_toolchain go go version
check_toolchain java javac --version
check_toolchain maven mvn --batch-mode --version
check_toolchain node node --version
check_toolchain python python3 --version

if [[ " $* " == *" deny "* ]] && ! cargo deny --version > /dev/null 2>&1; then
    install_cargo_tool cargo-deny "$deny_release"
fi
if [[ " $* " == *" deployment "* ]]; then
    need_go_tool actionlint actionlint github.com/rhysd/actionlint "$actionlint_release"
fi
# The production tests need both a browser and Helm.
if [[ " $* " == *" deployment "* || " $* " == *" console "* ]]; then
    need_go_tool helm kubernetes-helm helm.sh/helm/v4 "$helm_release"
fi
if [[ " $* " == *" dist "* ]]; then
    need_go_tool syft syft github.com/anchore/syft "$syft_release"
fi
if [[ " $* " == *" auditable "* ]] && ! has cargo-auditable; then
    install_cargo_tool cargo-auditable "$auditable_release"
fi
if ! cargo nextest show-config version > /dev/null 2>&1; then
    install_cargo_tool cargo-nextest "$nextest_release"
fi
if ! unshare --user --map-root-user --mount true 2> /dev/null; then
    echo "warning: user namespaces are unavailable, so the journal's full-disk test will fail; see xtask/README.md" >&2
fi
