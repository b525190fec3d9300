import ContainerTestSupport
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Images and containers on a cluster's nodes: `cluster/containerd`, umoci and skopeo.
extension Cluster {
    static let registry = "10.77.0.2:5000"

    // MARK: containerd

    /// Starts containerd on a node; what pulls and runs with that snapshotter.
    func startContainerd(_ node: Int, snapshotter: String) throws -> ContainerRuntime {
        try script("containerd", ["start", "\(node)", snapshotter])
        return ContainerRuntime(
            socket: path(node, "containerd/containerd.sock"), logs: path(node, "containerd/logs"))
    }

    /// Ends containerd by a signal and starts it again; containers run on.
    func restartContainerd(_ node: Int, signal: String = "TERM") throws {
        try script("containerd", ["restart", "\(node)", signal])
    }

    /// ctr on a node; what it printed.
    @discardableResult
    func ctr(_ node: Int, _ arguments: String...) throws -> String { try ctr(node, arguments: arguments) }
    @discardableResult
    func ctr(_ node: Int, arguments: [String]) throws -> String {
        try script("containerd", ["ctr", "\(node)"] + arguments)
    }

    /// Makes containerd collect unreferenced content now. Otherwise it does so at a time of its own; a client that ends
    /// a lease can wait for the collection.
    func collect(_ node: Int) throws {
        try ctr(node, "leases", "create", "--id", "collect")
        try ctr(node, "leases", "delete", "--sync", "collect")
    }

    /// Makes a snapshot and removes it, so that containerd's next collection looks at all that are left over; false while
    /// containerd does not reach the snapshotter.
    func removeAnotherSnapshot(_ node: Int, of snapshotter: String) -> Bool {
        let snapshots = ["snapshots", "--snapshotter", snapshotter]
        // It is there already if it was not removed last time.
        _ = try? ctr(node, arguments: snapshots + ["prepare", "another"])
        return (try? ctr(node, arguments: snapshots + ["remove", "another"])) != nil
    }

    /// Names of a snapshotter's committed and active snapshots.
    func snapshots(_ node: Int, of snapshotter: String) throws -> Set<String> {
        let list = try ctr(node, "snapshots", "--snapshotter", snapshotter, "ls")
        return Set(
            list.split(separator: "\n").dropFirst().compactMap { $0.split(separator: " ").first.map(String.init) })
    }

    /// The output of a container, without the heads that containerd puts before the lines.
    func output(_ node: Int, of container: String) -> String {
        TemporaryDirectory.text(of: path(node, "containerd/logs/\(container).log"))
            .split(separator: "\n").map { $0.split(separator: " ", maxSplits: 3).last.map(String.init) ?? "" }
            .joined(separator: "\n")
    }

    /// Waits for what a container of a `ContainerImage` prints when it starts.
    func expectGreeting(of container: String, location: SourceLocation = #_sourceLocation) throws {
        var found = ""
        let isGreeted = Wait.until(.seconds(20)) {
            found = output(1, of: container)
            return found == ContainerImage.greeting
        }
        #expect(isGreeted, "it printed \(found)", sourceLocation: location)
    }

    /// Bytes on disk of what containerd and chunkd store on a node.
    func stored(_ node: Int) throws -> UInt64 {
        // Files may go while they are counted, which du takes for an error.
        let text = try Command.run(
            "sh", "-c", "du -scx --block-size=1 \"$@\" || true", "du", path(node, "containerd/root"),
            path(node, "state"))
        let total = try #require(text.split(separator: "\n").last)
        return try #require(total.split(separator: "\t").first.flatMap { UInt64($0) }, "du said \(text)")
    }

    // MARK: The registry's access log

    /// A GET of a blob or manifest.
    struct Download {
        let name: String
        let status: Int
        let bytes: Int
        let isContainerd: Bool
    }

    /// All GETs of blobs and manifests of a repository that it has answered.
    func downloads(of repository: String) -> [Download] {
        TemporaryDirectory.text(of: directory + "/registry.log").split(separator: "\n").compactMap { line in
            let parts = line.split(separator: "\"", omittingEmptySubsequences: false)
            // ADDRESS - - [TIME] "GET /v2/…/blobs/… HTTP/1.1" STATUS BYTES "" "AGENT"
            guard parts.count >= 6, parts[1].hasPrefix("GET /v2/\(repository)/"),
                let name = parts[1].split(separator: " ").dropFirst().first?.split(separator: "/").last,
                case let numbers = parts[2].split(separator: " ").compactMap({ Int($0) }), numbers.count == 2
            else { return nil }
            return Download(
                name: String(name), status: numbers[0], bytes: numbers[1],
                isContainerd: parts[5].hasPrefix("containerd/"))
        }
    }

    /// The manifest of an image, as the registry has it.
    func manifest(of image: String) throws -> String {
        try Command.run(
            "nsenter", "--net=/run/netns/chunkd-reg", "skopeo", "inspect", "--raw", "--tls-verify=false",
            "docker://" + image)
    }

    /// The images that chunkd has on a node.
    func images(_ node: Int) throws -> [ImageSummary] {
        let reply: ImagesReply = try decoded(try exec(node, "images", "-o", "json"))
        return reply.images
    }

    // MARK: Images

    /// Makes an image of busybox and random files and pushes it, as it is and as a chunkd image.
    func makeContainerImage(_ name: String, megabytes: Int) throws -> ContainerImage {
        let made = try ScratchDirectory("container-image")
        let references = ["", "-chunkd"].map { "\(Self.registry)/test/\(name)\($0):1" }
        var command = Command("bash", ["-euo", "pipefail", "-c", ContainerImage.script, "make"])
        command.arguments += [made.path, "\(megabytes)", references[0]]
        if let login { command.arguments += ["\(login.user):\(login.password)"] }
        try command.require()
        try exec(1, "image", "build", references[0], references[1])
        return ContainerImage(
            oci: references[0], base: references[0] + "-base", converted: references[1],
            repository: "test/\(name)",
            sums: TemporaryDirectory.text(of: made.appending("sums")),
            baseSums: TemporaryDirectory.text(of: made.appending("base-sums")))
    }

    /// Makes a lazy index of an OCI image, signed by an indexer that the nodes trust, and stores it beside the image.
    func index(_ image: String, on node: Int = 1) throws {
        let authority = directory + "/pki"
        if !Directory.exists(authority + "/pipeline.crt") {
            try Command(Programs.path("chunkctl"), ["pki", "issue", authority, "pipeline", "--indexer"]).require()
        }
        try exec(
            node, "image", "index", image, "--cert", authority + "/pipeline.crt", "--key", authority + "/pipeline.key")
    }
}

/// An image to run containers of, in both forms.
struct ContainerImage {
    /// Made of layers, of which later ones replace, hide and add files.
    let oci: String
    /// Has the lower layers of the OCI one.
    let base: String
    /// A chunkd image made from it.
    let converted: String
    /// Of the OCI one; the other's has `-chunkd` behind.
    let repository: String
    /// The output of `sha256sum` in a container of the image, for all files beneath /data, by name.
    let sums: String
    /// The same for the base image.
    let baseSums: String

    /// The output of the container when it starts: its config's entrypoint, cmd, user and environment are in it.
    static let greeting = "hello from 1234"

    /// DIRECTORY MEGABYTES REFERENCE [USER:PASSWORD]
    fileprivate static let script = """
        cd "$1"
        mkdir -p bin data/opaque opaque home
        cp "$(command -v busybox)" bin/busybox
        for name in sh cat sha256sum tail id ls find sort dd; do ln -s busybox "bin/$name"; done
        printf '%s\\n' root:x:0:0::/:/bin/sh app:x:1234:1235::/:/bin/sh >passwd
        echo note >home/note
        chown -R 1234:1235 home
        head -c "$2"M /dev/urandom >data/large
        for name in replaced hidden opaque/hidden opaque/replaced; do head -c 70001 /dev/urandom >"data/$name"; done
        head -c 90001 /dev/urandom >replaced
        cp replaced opaque/replaced
        layer() { umoci insert --image layout:1 "$@"; }
        umoci init --layout layout
        umoci new --image layout:1
        layer bin /bin
        layer passwd /etc/passwd
        layer home /home/app
        layer data /data
        sums() { find data -type f | LC_ALL=C sort | xargs sha256sum | sed 's|  |  /|'; }
        sums >base-sums
        umoci tag --image layout:1 base
        layer replaced /data/replaced
        layer --whiteout /data/hidden
        layer --opaque opaque /data/opaque
        for image in base 1; do
            umoci config --image "layout:$image" --config.env PATH=/bin --config.env GREETING=hello --config.user app \\
                --config.entrypoint /bin/sh --config.entrypoint -c \\
                --config.cmd 'echo "$GREETING from $(id -u)"; exec tail -f /dev/null'
        done
        # What the layers amount to.
        rm -r data/hidden data/opaque
        mv opaque replaced data/
        sums >sums
        push() {
            nsenter --net=/run/netns/chunkd-reg skopeo copy --quiet --insecure-policy --dest-tls-verify=false \\
                ${3:+--dest-creds "$3"} "oci:layout:$1" "docker://$2"
        }
        push 1 "$3" "${4:-}"
        push base "$3-base" "${4:-}"
        """
}
