# shellcheck shell=sh disable=SC2154  # $engine is the caller's
# A container's root file system from chunksnap. curl stands in for containerd.

byte() { printf '%b' "\\0$(printf %o "$1")"; }
# field NUMBER FILE: a protobuf string or message of fewer than 16,384 bytes.
field() {
    size=$(wc -c <"$2")
    byte $(($1 << 3 | 2)) && byte $((size & 127 | 128)) && byte $((size >> 7)) && cat "$2"
}
text() { printf %s "$2" >/t/text && field "$1" /t/text; }
label() { { text 1 "containerd.io/$1" && text 2 "$2"; } >/t/label && field 4 /t/label; }
# call METHOD STATUS: sends the message on standard input, and leaves the response in /t/response.
call() {
    cat >/t/message
    size=$(wc -c </t/message)
    { printf '\0\0\0' && byte $((size >> 8)) && byte $((size & 255)) && cat /t/message; } |
        bounded curl -sS --http2-prior-knowledge --unix-socket /run/chunkd/snapshotter.sock -o /t/response -D /t/headers \
            -H 'content-type: application/grpc' -H 'te: trailers' --data-binary @- \
            "http://chunksnap/containerd.services.snapshots.v1.Snapshots/$1"
    grep -qi "^grpc-status: $2" /t/headers || fail "$1: $(cat /t/headers)"
}

# chains IMAGE: its chain IDs, lowest first.
chains() {
    chain=
    while read -r layer; do
        if [ -z "$chain" ]; then chain=$layer; else chain=sha256:$(printf '%s %s' "$chain" "$layer" | sha256sum | cut -c1-64); fi
        echo "$chain"
    done <"/t/$1.layers"
}

# mount_container IMAGE
mount_container() {
    parent=
    for chain in $(chains "$1"); do
        {
            text 2 extract && text 3 "$parent" && label snapshot.ref "$chain"
            label snapshot/cri.image-ref "localhost:5000/try/$1:1"
            label snapshot/cri.manifest-digest "$(cat "/t/$1.manifest")"
            label snapshot/cri.layer-digest "$(cat "/t/$1.manifest")"
        } | call Prepare 6
        text 2 "$chain" | call Stat 0
        parent=$chain
    done
    { text 2 container && text 3 "$parent"; } | call Prepare 0
    text 2 container | call Mounts 0
    # Each option follows the byte of a quotation mark, and its length.
    options=$(tr -c ' -~' '\n' </t/response | grep -oE '((lower|upper|work)dir|index|xino)=[^"]*' | tr '\n' ,)
    mount -t overlay -o "${options%,}" overlay /merged || fail "no overlay with $options"
}

# remove_container IMAGE
remove_container() {
    umount /merged
    for key in container $(chains "$1" | tac); do text 2 "$key" | call Remove 0; done
    call Cleanup 0 </dev/null
}

# repeated MASK: the values that several of the numbers on standard input have in these bits.
repeated() { sort -u | while read -r inode; do echo $((inode & $1)); done | sort | uniq -d; }

# check_numbers IMAGE: of the files in /merged. It leaves them in /t/numbers.
check_numbers() {
    find /merged -exec stat -c '%d %i' {} + >/t/numbers
    [ "$(cut -d' ' -f1 /t/numbers | sort -u | wc -l)" = 1 ] || flaw "$engine, $1: a container's files are on several devices"
    # awk's numbers are doubles.
    [ -z "$(sort -u /t/numbers | awk '{ printf "%.0f\n", $2 }' | sort | uniq -d)" ] ||
        flaw "$engine, $1: inode numbers are equal as doubles"
    [ -z "$(awk '$2 >= 9223372036854775808' /t/numbers)" ] || flaw "$engine, $1: inode numbers reach 2^63"
    [ -z "$(cut -d' ' -f2 /t/numbers | repeated 4294967295)" ] || flaw "$engine, $1: inode numbers are equal in their low 32 bits"
}

try_layers() {
    mount_container layers
    check_numbers layers
    find /merged -type f ! -name single -exec stat -c %i {} + >/t/linked
    [ "$(sort -u /t/linked | wc -l)" = 180 ] || flaw "$engine: 180 linked files have $(sort -u /t/linked | wc -l) inode numbers"
    [ -z "$(repeated 65535 </t/linked)" ] || flaw "$engine: linked files are equal in their low 16 bits"
    [ "$(cat /merged/a/7 /merged/c/60-link | tr '\n' ,)" = "a 7,c 60," ] || flaw "$engine: the files of layers are wrong"
    numbers=$(stat -c %i /merged/a/single /merged/c/single)
    chmod 600 /merged/a/single /merged/c/single
    umount /merged && forget_pages && mount -t overlay -o "${options%,}" overlay /merged
    [ "$(stat -c %i /merged/a/single /merged/c/single)" = "$numbers" ] ||
        flaw "$engine: a copy-up changed an inode number of a layer"
    result "$engine: $(wc -l </t/numbers) inode numbers of three layers checked, up to $(cut -d' ' -f2 /t/numbers | sort -n | tail -n 1)"
    remove_container layers
}

try_container_files() {
    step "a container's files have distinct and stable inode numbers on one device"
    configure_on_demand "gate: {engine: $1}" 'snapshotter: {enabled: true}'
    # Without an authority of indexers, containerd would have to unpack the layers.
    start_gate --indexers /t/pki/ca.crt
    start_agent
    : >/t/snapshotter.log
    # shellcheck disable=SC2046  # options are words
    chunksnap $(chunkctl snapshot-options) --user 101:100 >>/t/snapshotter.log 2>&1 &
    snapshotter=$!
    until_true 120 "chunksnap does not start" grep "serving containerd" /t/snapshotter.log
    mount_container tree
    check_numbers tree
    numbers=$(stat -c '%n %i' /merged/1 /merged/3 /merged/small)

    # These are not downloaded yet.
    chmod 600 /merged/1
    mv /merged/2 /merged/moved && ln /merged/moved /merged/2
    echo >>/merged/5 && truncate -s "$(wc -c </original/5)" /merged/5
    [ "$(stat -c '%n %i' /merged/1 /merged/3 /merged/small)" = "$numbers" ] || flaw "$engine: a copy-up changed an inode number"
    forget_pages
    umount /merged && mount -t overlay -o "${options%,}" overlay /merged
    [ "$(stat -c '%n %i' /merged/1 /merged/3 /merged/small)" = "$numbers" ] ||
        flaw "$engine: a new mount changed an inode number"
    # shellcheck disable=SC2046  # a list of names
    bounded reader compare /merged $(cat /t/files) || flaw "$engine: a container's files differ from the image's"
    result "$engine: $(wc -l </t/numbers) files of a container compared, on $(cut -d' ' -f1 /t/numbers | sort -u | wc -l) device"
    remove_container tree
    try_layers
    kill "$snapshotter"
    wait "$snapshotter"
}
