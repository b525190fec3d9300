import FoundationEssentials
import Glibc

/// The programs under test, as built beside the test bundle.
package enum Programs {
    /// The directory of chunkgate, chunkd and chunkctl: `CHUNKD_PROGRAMS`, or the directory of the running test
    /// program.
    package static var directory: String { ProcessInfo.processInfo.environment["CHUNKD_PROGRAMS"] ?? buildDirectory }

    /// The directory of the running test program, which also has the programs that only tests use.
    package static var buildDirectory: String {
        let target = (try? BytePath("/proc/self/exe").readLink()).map { String(decoding: $0, as: UTF8.self) } ?? ""
        return target.split(separator: "/").dropLast().reduce("") { $0 + "/" + $1 }
    }

    package static func path(_ name: String) -> String { directory + "/" + name }

    /// The PATH of the processes that tests start. `CHUNKD_CONTAINERD` names a release of containerd that comes first.
    static let searchPath: Result<String, FixtureError> = {
        let system = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        let release = ProcessInfo.processInfo.environment["CHUNKD_CONTAINERD"] ?? ""
        if release.isEmpty { return .success(system) }
        let found = [release + "/bin", release].first { directory in
            ["containerd", "containerd-shim-runc-v2", "ctr"].allSatisfy { access("\(directory)/\($0)", X_OK) == 0 }
        }
        guard let found else { return .failure(FixtureError("CHUNKD_CONTAINERD: no containerd in \(release)")) }
        return .success(found + ":" + system)
    }()
}
