# shellcheck shell=bash
# What of Debian is shipped with the programs, in the container image and in the packages that run on any distribution.
# Sourced; $root is the tree to fill, and $work/packages lists what is in it, for the bill of materials (sbom.py).

# owner FILE: the Debian package of a file, which dpkg may know by its place before /usr was merged.
owner() {
    local file
    for file in "$1" "${1#/usr}" "/usr$1"; do
        if dpkg-query -S "$file" 2>/dev/null | grep -v '^diversion ' | head -n 1 | cut -d: -f1 | grep .; then return 0; fi
    done
    fail "$1 belongs to no package"
}
# describe ROLE PACKAGE: its line in the bill of materials.
describe() { dpkg-query -W -f="$1 \${binary:Package} \${Version} \${Architecture}\n" "$2" | sed 's/^\([a-z]* [^: ]*\):[^ ]*/\1/'; }
# taken ROLE PACKAGE: notes it, and ships its copyright.
taken() {
    describe "$1" "$2" >>"$work/packages"
    install -D -m 644 "/usr/share/doc/$2/copyright" "$root${copyrights:-/usr/share/doc}/$2/copyright"
}
# take ROLE FILE TARGET
take() {
    local package
    install -D -m "$(stat -Lc %a "$2")" "$2" "$root$3"
    package=$(owner "$(readlink -f "$2")")
    taken "$1" "$package"
}
# linked PROGRAM…: the libraries they link, and the loader.
linked() {
    ldd "$@" | awk '$2 == "=>" && $3 ~ /^\// {print $3} $1 ~ /^\/.*\/ld-[^\/]*$/ {print $1}' | sort -u
}
# What is linked into the programs themselves.
taken_static() { for package in libssl-dev libc6-dev libstdc++-12-dev; do taken static "$package"; done; }
