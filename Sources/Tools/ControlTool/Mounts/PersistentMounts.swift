import Concurrency
import Glibc
import LinuxSystem

/// The images in /etc/fstab. systemd makes its mount units from that file.
enum PersistentMounts {
    /// The path of the table, found as mount(8) finds it.
    private static var path: String { getenv("LIBMOUNT_FSTAB").map { String(cString: $0) } ?? "/etc/fstab" }
    private static let maxBytes = 1 << 20

    /// The directory as written in the table, if an image is mounted there at each start. The directory need not exist.
    static func find(_ directory: String) -> String? {
        // A table that cannot be read must not prevent an unmount.
        let table: Fstab
        do throws(SystemError) { table = Fstab(bytes: try EditedFile(path).read(limit: maxBytes) ?? []) } catch {
            Console.note("chunkctl: \(path) was not checked, and may mount the image again at boot: \(error)")
            return nil
        }
        let resolved = try? MountPoints.resolve(directory: directory)
        return [resolved, directory].compactMap { $0 }.first { table.has($0) } ?? links(to: directory, in: table).first
    }

    /// The table's other names for a directory. mount(8) follows symbolic links, such as /mnt on ostree systems.
    private static func links(to directory: String, in table: Fstab) -> [String] {
        guard let resolved: String = try? MountPoints.resolve(directory: directory) else { return [] }
        return table.directories.filter { $0 != directory && (try? MountPoints.resolve(directory: $0)) == resolved }
    }

    static func add(_ reference: String, at directory: String, options: [String]) async throws {
        let line = Fstab.line(reference, at: directory, options: options)
        do {
            let isAdded = try await change { table in
                guard table.add(reference, at: directory, options: options) else { return false }
                for link in links(to: directory, in: table) { table.remove(link) }
                return true
            }
            guard isAdded else {
                throw ToolError(
                    "conflict", "mounted, but \(path) has another file system for \(directory)",
                    hint: "the image will not be mounted at boot: use another directory, or change that line")
            }
        } catch let error as SystemError {
            throw ToolError(
                "system", "mounted, but not persistently: \(error)", hint: "add this line to \(path): \(line)")
        }
        if isManaged, !Directory.exists("/etc/systemd/system/multi-user.target.wants/chunkd.service") {
            Console.note("chunkctl: chunkd is not enabled at boot: systemctl enable chunkgate chunkd")
        }
    }

    static func remove(_ directory: String) async throws {
        do {
            try await change { table in
                for name in [directory] + links(to: directory, in: table) { table.remove(name) }
            }
        } catch let error as SystemError {
            throw ToolError(
                "system", "\(directory) is unmounted, but will be mounted again at boot: \(error)",
                hint: "remove its line from \(path)")
        }
    }

    /// Changes the table. Simultaneous changes wait for each other, so none is lost.
    private static func change<Value>(_ body: (inout Fstab) -> Value) async throws -> Value {
        let file: EditedFile = try EditedFile(path)
        let lock: File = try await Self.lock(file)
        let before: Fstab = Fstab(bytes: try file.read(limit: maxBytes) ?? [])
        var table = before
        let value = body(&table)
        if table != before {
            try file.write(table.bytes, mode: 0o644)
            await reload()
        }
        return withExtendedLifetime(lock) { value }
    }

    private static func lock(_ file: EditedFile) async throws -> File {
        let end = ContinuousClock.now + .seconds(10)
        while true {
            do throws(SystemError) { return try file.lock() } catch {
                guard error.errno == EWOULDBLOCK, ContinuousClock.now < end else { throw error }
            }
            try await Task.sleep(for: .milliseconds(20))
        }
    }

    /// Whether systemd runs and reads this table.
    private static var isManaged: Bool { path == "/etc/fstab" && Directory.exists("/run/systemd/system") }

    /// Tells systemd of the change. Errors do not matter: systemd reads the table at the next start anyway.
    private static func reload() async {
        guard isManaged, let systemctl = Program.find("systemctl") else { return }
        _ = try? await OwnThread.run { try Program.run(systemctl, ["daemon-reload"]) }
    }
}
