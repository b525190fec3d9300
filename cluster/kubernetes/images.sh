# shellcheck shell=bash disable=SC2154  # state and programs are lib.sh's
# OCI images, built from this machine's Debian packages and pushed to the test cluster's registries.

# base_layer DIRECTORY NAME: BusyBox. Images share the layer only if they have the same NAME.
base_layer() {
    mkdir -p "$1"/{bin,etc,tmp}
    cp /bin/busybox "$1/bin/"
    for applet in sh cat dd sleep stat test touch true; do ln -s busybox "$1/bin/$applet"; done
    echo "$2" >"$1/etc/name"
    find "$1" -exec touch --no-dereference --date=@1000000000 {} +
}

# python_layer DIRECTORY NAME: Debian's interpreter, with its standard library and shared libraries.
python_layer() {
    local python
    python=$(readlink -f /usr/bin/python3)
    mkdir -p "$1/etc"
    ldd "$python" "/usr/lib/${python##*/}"/lib-dynload/*.so | grep -o '/[^ :]*\.so[^ :]*' | sort -u |
        xargs cp --parents --dereference --target-directory "$1" "$python"
    tar -C / --exclude='config-*' -c "usr/lib/${python##*/}" | tar -C "$1" -x
    ln -s "${python##*/}" "$1/usr/bin/python3"
    echo "$2" >"$1/etc/python-name"
}

# push HOST/NAME DIRECTORY…: an image with one layer per directory, tagged 1. Its command waits for SIGTERM.
push() {
    local image=$1 layout=$state/layout layer
    shift
    rm -rf "$layout"
    umoci init --layout "$layout"
    umoci new --image "$layout:1"
    for layer in "$@"; do
        tar -C "$layer" --sort=name -cf "$layout.tar" .
        umoci raw add-layer --image "$layout:1" "$layout.tar"
    done
    umoci config --image "$layout:1" --config.env PATH=/bin:/usr/bin \
        --config.cmd sh --config.cmd -c --config.cmd 'trap exit TERM; sleep 1000000 & wait'
    skopeo copy -q --authfile "$state/auth.json" "oci:$layout:1" "docker://$image:1"
    rm -rf "$layout" "$layout.tar"
}

# image HOST/NAME MEGABYTES: a base layer (named BASE, else like the image), Python if PYTHON is set, and random bytes in
# /data/big. The source stays in `source_of HOST/NAME`.
image() {
    local work layers
    work=$(source_of "$1")
    rm -rf "$work"
    layers=("$work/base")
    base_layer "$work/base" "${BASE:-$1}"
    if [ -n "${PYTHON:-}" ]; then
        python_layer "$work/python" "$1"
        layers+=("$work/python")
    fi
    mkdir -p "$work/top/data"
    head -c "$(($2 * 1000000))" /dev/urandom >"$work/top/data/big"
    push "$1" "${layers[@]}" "$work/top"
}
source_of() { echo "$state/images/${1//\//-}"; }

# push_chunkd SOURCE PROGRAMS LAYOUT [TAG]: chunkd's image, as that source tree builds it. The default tag is its version.
push_chunkd() {
    local options=() version
    if ldd "$2/chunkgate" >/dev/null 2>&1; then options=(--debug); fi
    "$1/packaging/image/build" "${options[@]}" "$2" "$3" >/dev/null
    version=$(umoci list --layout "$3")
    skopeo copy -q "oci:$3:$version" "docker://registry.test/chunkd:${4:-$version}"
}

# push_next: chunkd's image with the tag `next`, whose programs for the node differ by one byte. They stay in $state/next.
push_next() {
    local program tag
    [ ! -e "$state/next" ] || return 0
    mkdir -p "$state/next/usr/bin"
    for program in chunkgate chunksnap; do
        on 1 sh -c "cat /opt/chunkd/bin/$program; echo" >"$state/next/usr/bin/$program"
        chmod 755 "$state/next/usr/bin/$program"
    done
    tag=$(umoci list --layout "$state/chunkd-image")
    umoci insert --image "$state/chunkd-image:$tag" --tag next "$state/next/usr/bin" /usr/bin
    skopeo copy -q "oci:$state/chunkd-image:next" docker://registry.test/chunkd:next
}

# data_files NAME [MEGABYTES]: creates the source of a volume, and prints its directory.
data_files() {
    local files
    files=$(source_of "$1")/files
    mkdir -p "$files"
    echo "{\"name\": \"$1\"}" >"$files/config.json"
    head -c "$((${2:-12} * 1000000))" /dev/urandom >"$files/weights.bin"
    echo "$files"
}

# push_native HOST/NAME [MEGABYTES]: a native image of such files, tagged 1.
push_native() {
    env -i "$programs/chunkctl" image build "$(data_files "$@")" "oci:$state/layout:1" >/dev/null
    skopeo copy -q --preserve-digests --authfile "$state/auth.json" "oci:$state/layout:1" "docker://$1:1"
    rm -rf "$state/layout"
}

# push_mislabelled HOST/NAME VICTIM: a native image, tagged 1, whose config claims that it begins with the victim's layers.
push_mislabelled() {
    local layout=$state/layout files hex
    files=$(data_files "$1")
    base_layer "$files" "$1"
    env -i "$programs/chunkctl" image build "$files" "oci:$layout.oci:1" >/dev/null
    skopeo copy -q --preserve-digests "oci:$layout.oci:1" "dir:$layout"
    jq -c --argjson victim "$(skopeo inspect --config --raw --authfile "$state/auth.json" "docker://$2:1")" \
        '.config = $victim.config | .rootfs.diff_ids |= ($victim.rootfs.diff_ids + .[($victim.rootfs.diff_ids | length):])[:length]' \
        "$layout/$(jq -r '.config.digest[7:]' "$layout/manifest.json")" >"$layout/config"
    hex=$(sha256sum <"$layout/config" | cut -d ' ' -f 1)
    jq -c --arg hex "$hex" --argjson size "$(stat -c %s "$layout/config")" '.config += {digest: "sha256:\($hex)", $size}' \
        "$layout/manifest.json" >"$layout/manifest"
    mv "$layout/config" "$layout/$hex"
    mv "$layout/manifest" "$layout/manifest.json"
    skopeo copy -q --preserve-digests --authfile "$state/auth.json" "dir:$layout" "docker://$1:1"
    rm -rf "$layout" "$layout.oci"
}

# push_artifact HOST/NAME: a ModelPack artifact of such files, tagged 1.
push_artifact() {
    local layout=$state/layout file hex
    mkdir "$layout"
    echo '{}' >"$layout/config"
    for file in "$layout/config" "$(data_files "$1")"/*; do
        hex=$(sha256sum <"$file" | cut -d ' ' -f 1)
        cp "$file" "$layout/$hex"
        jq -n --arg hex "$hex" --arg path "${file##*/}" --argjson size "$(stat -c %s "$file")" '{digest: "sha256:\($hex)", $size,
            mediaType: "application/vnd.cncf.model.weight.v1.raw", annotations: {"org.cncf.model.filepath": $path}}'
    done | jq -s '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", layers: .[1:],
        artifactType: "application/vnd.cncf.model.manifest.v1+json",
        config: (.[0] | {digest, size, mediaType: "application/vnd.cncf.model.config.v1+json"})}' >"$layout/manifest.json"
    skopeo copy -q --preserve-digests --authfile "$state/auth.json" "dir:$layout" "docker://$1:1"
    rm -rf "$layout"
}

# size_of HOST/NAME: bytes of one copy.
size_of() { skopeo inspect --raw --authfile "$state/auth.json" "docker://$1:1" | jq '[.config.size, .layers[].size] | add'; }

# served HOST/NAME: bytes of its blobs in the registry's access log.
served() {
    awk -v path="/v2/${1#*/}/blobs/" '$6 == "\"GET" && index($7, path) == 1 && $9 ~ /^20/ { sum += $10 } END { print sum + 0 }' \
        "$state/log/${1%%.*}.access"
}
# copies HOST/NAME [BYTES-BEFORE]: the same, in copies of the image.
copies() { awk "BEGIN { printf \"%.4f\", ($(served "$1") - ${2:-0}) / $(size_of "$1") }"; }
