# shellcheck shell=sh disable=SC2034  # variables for init
# What chunkgate must choose and report on each of Debian's kernels. docs/install/kernels.md explains it.

number=$(echo "$RELEASE" | awk -F. '{print $1 * 1000000 + $2 * 1000 + $3}')
# between FIRST FIXED
between() { [ "$number" -ge "$1" ] && [ "$number" -lt "$2" ]; }

has_erofs=1
defect=none
if between 6012000 6012080 || between 6013000 6018021 || between 6019000 6019011; then
    defect=short_reads
elif between 6014000 6018030 || between 6019000 7000007; then
    defect=skipped_events
fi

# Values of gate.engine that chunkgate starts with. Without EROFS, `auto` stands in for `tree`.
settings='auto fuse loop tree'
[ "$number" -lt 6014000 ] || settings='auto fanotify fuse loop tree'
[ "$number" -ge 6012000 ] || settings='auto fuse loop'

# engine_for SETTING
engine_for() {
    if [ "$1" = tree ] || [ -z "$has_erofs" ]; then
        echo tree
    elif [ "$1" = loop ] || [ "$number" -lt 6012000 ] || [ "$defect" = short_reads ]; then
        echo loop
    elif [ "$1" != auto ]; then
        echo "$1"
    elif [ "$number" -lt 6014000 ] || [ "$defect" = skipped_events ]; then
        echo fuse
    else
        echo fanotify
    fi
}

# check_mount ENGINE [PLACE]: an incomplete image is mounted in the way of that engine.
check_mount() {
    case $1 in fanotify | fuse) way=files ;; *) way=$1 ;; esac
    [ "$(mounted_as "$2")" = "$way" ] || flaw "expected a mount on $way, found $(mounted_as "$2")"
}

# check_reports ENGINE: the metric and doctor name the engine, the defect and a release that fixes it.
check_reports() {
    # Metrics follow chunkgate with a delay.
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        info=$(metrics | grep '^chunkd_engine_info.*} 1' | grep "engine=\"$1\"" | grep "defect=\"$defect\"") && break
        sleep 1
    done
    [ -n "$info" ] || flaw "expected the metric to name $1 and $defect, found: $(metrics | grep ^chunkd_engine_info)"
    doctor || flaw "doctor finds a failure: $(grep -i '^ *fail' /t/doctor.log)"
    doctor_says ok engine "$1:"
    if [ "$defect" = none ]; then
        doctor_says ok 'kernel defects' ''
    else
        doctor_says warn 'kernel defects' CVE-
        fix=$(echo "$info" | sed -n 's/.*fixed_in="\([^"]*\).*/\1/p')
        grep -qF "${fix:-no release}" /t/doctor.log || flaw "doctor and the metric do not name a release with the fix"
    fi
    [ "$number" -ge 6014000 ] || grep -q 'no pre-content events' /t/doctor.log || flaw "doctor does not say what is missing"
}

# doctor_says STATUS CHECK TEXT
doctor_says() {
    grep -qi "^ *$1  *$2  .*$3" /t/doctor.log || flaw "expected doctor to say '$1 $2 $3', found: $(grep " $2  " /t/doctor.log)"
}
