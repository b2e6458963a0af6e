#!/usr/bin/env bash
# Packages a binary and the client libraries into target/dist: dist.sh BINARY. `cargo xtask dist` builds the binary and calls this.
set -euo pipefail
binary=$(realpath "${1:?usage: dist.sh BINARY}")
cd "$(dirname "$0")/../.."
root=$PWD dist=$PWD/target/dist tools=$PWD/target/dist-tools
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
rm -rf "$dist"
mkdir -p "$dist"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH SYFT_CHECK_FOR_APP_UPDATE=false
umask 022

# Cargo.toml's [workspace.package] is the one place for the version, the licence and the repository.
field() { sed -n "/^\[workspace.package\]/,/^\[/s/^$1 = \"\(.*\)\"/\1/p" Cargo.toml; }
version=$(field version) license=$(field license) repository=$(field repository)
summary="Transactional outbox and inbox for PostgreSQL and Kafka"
machine=$(uname -m)
if [ "$("$binary" --version | cut -d ' ' -f 2)" != "$version" ]; then
    echo "$binary is not version $version; build it from this checkout" >&2
    exit 1
fi
# Every glibc distribution has these libraries.
if readelf --dynamic "$binary" | grep NEEDED | grep -Ev '\[(lib(c|m|dl|rt|pthread|gcc_s)\.so|ld-linux)'; then
    echo "$binary is not portable, because it needs the libraries above; build it with build.sh" >&2
    exit 1
fi
glibc=$(readelf --version-info "$binary" | grep -Eo 'GLIBC_[0-9]+\.[0-9]+' | cut -d _ -f 2 | sort -V | tail -n 1)

python3 -m venv "$tools"
"$tools/bin/pip" install --quiet --disable-pip-version-check build==1.6.1 wheel==0.48.0
# Copies what every package includes.
documents() { install -D -m 644 -t "$1" README.md CHANGELOG.md SECURITY.md ${license:+LICENSE*}; }

sbom=$dist/countersign-$version.cdx.json
syft scan --quiet "file:$binary" --source-name countersign --source-version "$version" --output "cyclonedx-json=$sbom"
if ! grep -q 'pkg:cargo/rdkafka@' "$sbom"; then
    echo "$binary does not list its crates; build it with build.sh, which uses cargo-auditable" >&2
    exit 1
fi

name=countersign-$version-linux-$machine
documents "$work/$name"
install "$binary" "$work/$name/countersign"
cp -r "$sbom" docs runbooks config/deploy/{Dockerfile,systemd,prometheus,grafana} "$work/$name"
tar --directory "$work" --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -czf "$dist/$name.tar.gz" "$name"

deb=$work/deb
documents "$deb/usr/share/doc/countersign"
cp -r docs runbooks "$deb/usr/share/doc/countersign"
install -D "$binary" "$deb/usr/bin/countersign"
install -D -m 644 -t "$deb/usr/share/doc/countersign/examples" config/deploy/systemd/countersign.toml
mkdir -p "$deb/DEBIAN" "$deb/usr/lib/systemd/system" "$deb/usr/lib/sysusers.d"
sed '/^#   /d; s/ To install it on each://; s|/usr/local/bin/|/usr/bin/|' config/deploy/systemd/countersign.service \
    > "$deb/usr/lib/systemd/system/countersign.service"
echo 'u countersign - "Countersign relay"' > "$deb/usr/lib/sysusers.d/countersign.conf"
cat > "$deb/DEBIAN/control" << END
Package: countersign
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: Countersign maintainers
Depends: libc6 (>= $glibc), libgcc-s1
Recommends: ca-certificates
Section: database
Priority: optional${repository:+
Homepage: $repository}
Description: $summary
 The service is installed but not enabled, because it needs a profile.
END
cat > "$deb/DEBIAN/postinst" << 'END'
#!/bin/sh
set -e
if command -v systemd-sysusers > /dev/null; then
    systemd-sysusers ${DPKG_ROOT:+--root="$DPKG_ROOT"} countersign.conf
fi
END
chmod +x "$deb/DEBIAN/postinst"
dpkg-deb --root-owner-group -Zgzip --build "$deb" "$dist"

wheel=$work/wheel/countersign_cli-$version
install -D "$binary" "$wheel.data/scripts/countersign"
documents "$wheel.dist-info"
cat > "$wheel.dist-info/METADATA" << END
Metadata-Version: 2.4
Name: countersign-cli
Version: $version
Summary: $summary${license:+
License-Expression: $license}${repository:+
Project-URL: Repository, $repository}
Description-Content-Type: text/markdown

$(< README.md)
END
printf '%s\n' 'Wheel-Version: 1.0' 'Generator: dist.sh' 'Root-Is-Purelib: false' \
    "Tag: py3-none-manylinux_${glibc/./_}_$machine" > "$wheel.dist-info/WHEEL"
"$tools/bin/wheel" pack --dest-dir "$dist" "$work/wheel"

documents "$work/npm"
install -D "$binary" "$work/npm/bin/countersign"
install config/deploy/npm-launcher.sh "$work/npm/bin/launcher"
uname -sm > "$work/npm/bin/platform"
# With `os` or `cpu`, a project's whole `npm install` would fail on other platforms.
echo '{"name": "countersign-cli", "bin": {"countersign": "bin/launcher"}}' > "$work/npm/package.json"
npm_pack() {
    npm pkg set "version=$version" "license=${license:-UNLICENSED}" ${repository:+"repository=$repository"} "$@"
    npm pack --silent --pack-destination "$dist"
}
(cd "$work/npm" && npm_pack "description=$summary")

# The clients are built from the commit, so that no local build output gets into them.
mkdir "$work/source"
git archive HEAD | tar -x --directory "$work/source"
cd "$work/source"
cp shared-contract/clients/typescript/README.md .
(npm install --silent --ignore-scripts --no-audit --no-fund && npm_pack "description=$summary: Node.js client")

python=shared-contract/clients/python java=shared-contract/clients/java
[ -z "$license" ] || cp LICENSE* "$python"
origin=${license:+\\nlicense = \"$license\"}${repository:+\\nurls.Repository = \"$repository\"}
sed -i "s|^version = .*|version = \"$version\"\\nreadme = \"README.md\"$origin|" "$python/pyproject.toml"
"$tools/bin/python" -m build --wheel --outdir "$dist" "$python" > /dev/null

origin=${repository:+<url>$repository</url>}${license:+<licenses><license><name>$license</name></license></licenses>}
sed -i "s|^  <version>.*|  <version>$version</version>$origin|" "$java/pom.xml"
mvn --quiet --batch-mode --file "$java" package -Dmaven.test.skip "-Dproject.build.outputTimestamp=$SOURCE_DATE_EPOCH"
cp "$java/target/countersign-$version.jar" "$dist"
cp "$java/pom.xml" "$dist/countersign-$version.pom"
helm package --version "$version" --app-version "$version" --destination "$work" "$root/config/deploy/helm/countersign"
mv "$work/countersign-$version.tgz" "$dist/countersign-chart-$version.tgz"

cd "$dist"
sha256sum -- * > "$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
ls -l
