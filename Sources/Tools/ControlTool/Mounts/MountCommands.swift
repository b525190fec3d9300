import ArgumentParser
import ChunkCore
import ControlAPI
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

struct MountCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "mount",
        abstract: "Mount an image or a model on a directory; data is fetched on demand.",
        discussion: """
            EXAMPLES:
              chunkctl mount registry.example/models/llama:1 /mnt/llama
              chunkctl mount --digest sha256:… registry.example/models/llama:1 /mnt/llama
              chunkctl mount --persist registry.example/models/llama:1 /mnt/llama
              chunkctl mount --rootfs registry.example/debian:12 /srv/root
              chunkctl mount --exclude '*.bin' hf://org/model@main /mnt/model
              chunkctl mount --layout hub-cache hf://org/model /mnt/hub
              chunkctl mount s3://bucket/models/llama /mnt/llama

            With a digest, in --digest or in the reference, only that exact image is mounted, whatever chunkd returns. \
            The mount is read-only and, unless --rootfs is given, nosuid and nodev. It lasts until chunkctl umount, or \
            a reboot; --persist adds a line to /etc/fstab that mounts it at every boot.

            For hf://, HF_TOKEN, the token of hf auth login and HF_ENDPOINT override chunkd's settings. --persist \
            keeps the commit and the endpoint, but never the token. For s3://, your AWS variables and profile are \
            used.
            """)

    @Argument(help: ModelRequests.referenceHelp, completion: .images)
    var reference: String

    @Argument(help: "Existing directory to mount on.", completion: .directory)
    var directory: String

    @Option(help: "Mount the image with this digest, even if the tag has moved.")
    var digest: Digest?

    @Flag(help: "Succeed without changes if this image is already mounted on DIR.")
    var ifNeeded = false

    @Flag(help: "Allow set-user-ID programs and devices, as a container's root needs. Keep other users out of DIR.")
    var rootfs = false

    @Flag(help: "Mount it at every boot, until chunkctl umount.")
    var persist = false

    @Option(
        help: ArgumentHelp("Wait this long for chunkd and the registry to respond, such as 60s.", valueName: "duration")
    )
    var wait: String?

    @Option(
        help: ArgumentHelp(
            "When to download the data: in the background, into reserved space; only as it is read; or all of it first.",
            valueName: "mode"))
    var download: DownloadMode = .background

    @OptionGroup var selection: SelectionOptions
    @OptionGroup var common: CommonOptions

    func validate() throws {
        func isImage(_ text: String) -> Bool { (try? Reference(text)) != nil || DigestPrefix(text) != nil }
        if !isImage(reference), !reference.contains("://"), isImage(directory) {
            throw ValidationError("the image comes first: chunkctl mount \(directory) \(reference)")
        }
        if let wait, SettingUnits.duration(wait) == nil {
            throw ValidationError("--wait: expected a duration such as 60s, found \"\(wait.prefix(80))\"")
        }
        if persist, reference.contains("://") || reference.contains("?") {
            do { _ = try Reference(reference) } catch { throw ValidationError(error.message) }
        }
        if persist, (try? Reference(reference)) == nil {
            throw ValidationError(
                "--persist: expected HOST[:PORT]/NAME[:TAG][@DIGEST], found \"\(reference.prefix(80))\"")
        }
        if persist, persistentOptions().contains(where: { $0.contains(",") }) {
            throw ValidationError("--persist: a path with a comma cannot be used in /etc/fstab")
        }
    }

    mutating func run() async throws {
        reference = try selection.applied(to: reference)
        if persist, hubEndpoint?.contains(where: { $0 == "@" || $0 == "?" }) == true {
            throw ToolError(
                "invalid_argument", "--persist: HF_ENDPOINT may contain credentials, and /etc/fstab is world-readable",
                exit: .usage)
        }
        let target = try MountPoints.resolve(directory: directory)
        if persist, let obstacle = Fstab.obstacle(at: target, options: persistentOptions()) {
            throw ToolError("invalid_argument", "--persist: /etc/fstab cannot have \(obstacle)", exit: .usage)
        }
        let mounts = try MountPoints.current()
        let present = ifNeeded ? mounts.top(at: target).flatMap { mounts.image(of: $0) } : nil
        if present == nil { try mounts.checkFree(target) }
        let client = try common.client()
        if let present {
            let reply = try await ask(client)
            guard reply.manifestDigest == present else {
                _ = try? await client.umount(UmountRequest(manifestDigest: reply.manifestDigest))
                return try mounts.checkFree(target)
            }
            guard Self.allowsSetUserID(target) == rootfs else {
                throw ToolError(
                    "conflict",
                    "\(reference) is already mounted on \(target), but \(rootfs ? "without" : "with") --rootfs",
                    hint: "chunkctl umount \(target), then mount it again")
            }
            if persist { try await self.persist(reply, at: target) }
            return try Console.show(Versioned(reply, more: ["directory": target]), as: common.output) {
                "\(reference) is already mounted on \(target)"
                    + ModelRequests.versionLines(commit: reply.commit, pinnedReference: reply.pinnedReference)
            }
        }
        // chunkgate uses the resolved path too.
        let stateDirectory = Directory.resolved(try common.settings().stateDirectory)
        let reply = try await mount(client, stateDirectory, target, attempts: Self.maxAttempts)
        ModelRequests.warn(unmatched: reply.unmatchedPatterns)
        ModelRequests.warn(originError: reply.originError)
        if persist { try await self.persist(reply, at: target) }
        try Console.show(Versioned(reply, more: ["directory": target]), as: common.output) {
            "mounted \(reference) on \(target): \(Table.bytes(reply.rawBytes)) in \(reply.chunks) chunks, "
                + "\(Table.percent(reply.residentChunks, of: reply.chunks)) cached, \(Table.seconds(reply.seconds))"
                + (persist ? "; mounted again at every boot" : "")
                + ModelRequests.versionLines(commit: reply.commit, pinnedReference: reply.pinnedReference)
        }
    }

    /// Whether set-user-ID programs work on a mount: only `--rootfs` allows them.
    private static func allowsSetUserID(_ target: String) -> Bool {
        var status = statvfs()
        return statvfs(target, &status) == 0 && status.f_flag & UInt(ST_NOSUID) == 0
    }

    /// At the next start, the same image is mounted if a digest was given, else the image that the tag names then.
    /// A model from the Hub or a bucket is always pinned: resolving it may take credentials, which are missing at boot.
    private func persist(_ reply: MountReply, at target: String) async throws {
        let named: Reference = try Reference(reference)
        let followsTag: Bool = digest == nil && named.digest == nil && named.isInRegistry
        let image: String =
            followsTag ? reference : reply.pinnedReference ?? "\(named.pinned(to: reply.manifestDigest))"
        // A model that has to be downloaded again can take longer than systemd's default of 90 s.
        let isQuick = reply.pinnedReference == nil && download != .complete
        let timeout: [String] = isQuick ? [] : ["x-systemd.mount-timeout=infinity"]
        try await PersistentMounts.add(image, at: target, options: persistentOptions() + timeout)
    }

    /// The image to request from chunkd. A digest takes precedence over the tag beside it.
    private var wanted: String {
        guard let digest, let named = try? Reference(reference) else { return reference }
        return "\(named.pinned(to: digest))"
    }

    /// Mount options for the next start: `rootfs`, `download`, and what leads to the same chunkd and the same Hub.
    private func persistentOptions() -> [String] {
        let paths = [("config", common.connection.config), ("socket", common.connection.socket)]
        let hub: [String] = hubEndpoint.map { ["hub-endpoint=\($0)"] } ?? []
        let mode: [String] = download == .background ? [] : ["download=\(download.rawValue)"]
        let flags: [String] = (rootfs ? ["rootfs"] : []) + mode
        return flags + paths.compactMap { name, path in path.map { "\(name)=\(Directory.resolved($0))" } } + hub
    }

    /// The caller's HF_ENDPOINT, if it applies.
    private var hubEndpoint: String? { (try? ModelRequests.hub(for: reference))?.endpoint }

    /// Asks chunkd to mount the image. For up to `--wait`, repeats the request while its error may pass with time.
    private func ask(_ client: ControlClient) async throws -> MountReply {
        let start: ContinuousClock.Instant = .now
        var waited: Duration = .zero
        var reported: Set<ControlError.Code> = []
        let end = start + (wait.flatMap(SettingUnits.duration) ?? .zero)
        let hub: HubOverrides? = try ModelRequests.hub(for: reference)
        let progress: ProgressLine = ProgressLine(common.output)
        defer { progress.end() }
        while true {
            do {
                var reply: MountReply = try await ModelRequests.explaining(reference, client) {
                    try await ModelRequests.withBucketAccess(for: reference) { s3 in
                        var request = MountRequest(reference: wanted, hub: hub, s3: s3)
                        request.download = download == .background ? nil : download
                        return try await client.mount(request) { progress.show($0) }
                    }
                }
                reply.seconds += waited / .seconds(1)
                return reply
            } catch var error as ControlError {
                let mayPass = [.agentAway, .gateAway, .unreachable, .deadline, .busy].contains(error.code)
                if wait == nil, error.code == .unreachable, error.hint.isEmpty {
                    error.hint = "to retry during an outage, add --wait 60s"
                }
                guard mayPass, let wait, ContinuousClock.now < end else { throw error }
                if reported.insert(error.code).inserted {
                    progress.warn("retrying for up to \(wait): \(error.message)")
                }
            }
            try await Task.sleep(for: .milliseconds(250))
            waited = ContinuousClock.now - start
        }
    }

    /// Maximum number of attempts to bind an image, since another user of it may unmount it first.
    private static let maxAttempts = 3

    private func mount(
        _ client: ControlClient, _ stateDirectory: String, _ target: String, attempts: Int
    ) async throws -> MountReply {
        let reply = try await ask(client)
        do {
            // chunkd talks to untrusted hosts. When a digest is given, chunkd's answer does not decide which image is
            // bound.
            let named = digest ?? (try? Reference(reference))?.digest ?? Digest(reference)
            if named == nil, DigestPrefix(reference)?.matches(reply.manifestDigest) == false {
                throw ToolError(
                    "integrity", "requested image \(reference), but chunkd returned \(reply.manifestDigest)")
            }
            var manifest = named ?? reply.manifestDigest
            if manifest != reply.manifestDigest, try await resolves(manifest, to: reply.manifestDigest, client) {
                manifest = reply.manifestDigest
            }
            var path = MountPoints.gatePath(of: manifest, stateDirectory: stateDirectory)
            // With --socket alone, chunkctl does not know chunkgate's stateDir.
            if path != reply.mountPath, try MountPoints.current().isGateMount(reply.mountPath, of: manifest) {
                path = reply.mountPath
            }
            guard reply.mountPath == path else {
                throw ToolError(
                    "integrity", "chunkd returned \(reply.mountPath), but image \(manifest) is mounted at \(path)",
                    hint: "nothing was bound; is stateDir the same for chunkctl and chunkgate?")
            }
            do throws(SystemError) { try Mount.bind(path, onto: target, isConfined: !rootfs) } catch {
                // Another user of the image unmounted it a moment ago: try again.
                guard error.errno == ESTALE, attempts > 1 else {
                    // Throws a clearer error for the likely reason: chunkgate's mounts are not visible in this mount
                    // namespace.
                    _ = try MountPoints.current().gateMount(at: path)
                    throw error
                }
                return try await mount(client, stateDirectory, target, attempts: attempts - 1)
            }
            return reply
        } catch {
            // Undo our mount. chunkgate keeps the image while others use it.
            _ = try? await client.umount(UmountRequest(manifestDigest: reply.manifestDigest))
            throw error
        }
    }
}

extension MountCommand {
    /// Whether `digest` belongs to an image index that lists `manifest`, or to an artifact whose selected files
    /// `manifest` describes. Either comes from the registry and is verified against its digest.
    private func resolves(_ digest: Digest, to manifest: Digest, _ agent: ControlClient) async throws -> Bool {
        // A bare digest names no repository. Any will do, since the index is verified.
        let names: [String] =
            Digest(reference) == nil
            ? [reference] : try await agent.images().images.first { $0.manifestDigest == manifest }?.references ?? []
        guard let named = names.lazy.compactMap({ try? Reference($0) }).first, named.isInRegistry else { return false }
        let client = RegistryClient(
            configuration: try common.settings().registryConfiguration(userAgent: "chunkctl/\(chunkdVersion)"))
        let found = try? await client.manifest(named.pinned(to: digest))
        var isListed: Bool = found?.descriptor.digest == manifest
        if case .index(let index) = found?.document {
            isListed = index.manifests.contains { $0.digest == manifest }
            if !isListed {
                // It may be in a nested index.
                let nested: FetchedManifest? = try? await client.image(in: index, of: named, platform: .current)
                isListed = nested?.descriptor.digest == manifest
            }
        }
        await client.shutDown()
        return isListed
    }
}

extension DownloadMode: ExpressibleByArgument {}

extension Digest: ExpressibleByArgument {
    /// Parses the value of `--digest`.
    package init?(argument: String) { self.init(argument) }
}

struct UmountCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "umount",
        abstract: "Unmount an image from a directory.",
        discussion: """
            EXAMPLES:
              chunkctl umount /mnt/llama

            Other directories and containers keep the image. Cached data stays on the node for the next mount; \
            chunkctl gc removes it. A --persist mount is also removed from /etc/fstab.
            """)

    @Argument(help: "Directory the image is mounted on.", completion: .mountedDirectories)
    var directory: String

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let persistent = PersistentMounts.find(directory)
        guard let target = try? MountPoints.resolve(directory: directory),
            try MountPoints.current().top(at: target) != nil
        else {
            // No image is mounted, but one would be at the next start.
            guard let persistent else { throw MountPoints.nothing(at: directory) }
            try await PersistentMounts.remove(persistent)
            return try Console.show(UmountOutput(directory: persistent), as: common.output) {
                "nothing was mounted at \(persistent); it will no longer be mounted at boot"
            }
        }
        let entry = try MountPoints.current().image(at: target)
        let image = try MountPoints.current().image(ofDeadOrAlive: entry)
        do throws(SystemError) { try Mount.unmount(target) } catch {
            throw error.errno == EBUSY
                ? ToolError(
                    "busy", "\(target) is in use",
                    hint: "fuser -vm \(target) lists the processes; stop them and try again")
                : ToolError(error)
        }
        if let persistent { try await PersistentMounts.remove(persistent) }
        var output = UmountOutput(directory: target, manifestDigest: image)
        var isKept = false
        if let image {
            // If the mount table cannot be read, assume that no other directory has the image: chunkgate checks this
            // itself.
            let isLast = (try? MountPoints.current().isLast(entry)) ?? true
            // The directory is unmounted already, so an error of chunkd or of its configuration is only a note.
            do {
                if isLast {
                    let note = Task {
                        try await Task.sleep(for: .seconds(3))
                        Console.note("\(target) is unmounted; waiting for chunkd to free the image")
                    }
                    defer { note.cancel() }
                    output.released = try await common.client().umount(UmountRequest(manifestDigest: image)).released
                }
                isKept = !output.released
            } catch {
                Console.note(
                    "chunkctl: chunkd could not be notified (\(ToolError(error).message)): "
                        + "chunkctl gc frees the image once chunkd is running")
            }
        }
        try Console.show(output, as: common.output) {
            "unmounted \(target)" + (isKept ? "; the image stays mounted for others" : "")
        }
    }

}

/// `chunkctl umount -o json`.
private struct UmountOutput: Encodable {
    var directory: String
    /// Missing when chunkgate's own mount of the image is not visible.
    var manifestDigest: Digest?
    /// Whether chunkgate removed its own mount too. Also false when chunkd could not be reached.
    var released = false
}
