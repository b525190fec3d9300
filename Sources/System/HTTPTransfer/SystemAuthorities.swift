import Glibc
import LinuxSystem

/// Finds the file with the authorities that the system trusts. libcurl knows the file's path only for the distribution
/// that it was built for, and packages of chunkd for other distributions contain the same libcurl.
///
/// Parsing that bundle takes 50 ms and 800 KiB, and libcurl shares the result between connections only if it has no
/// directory of CAs. The directory is therefore searched only after the bundle has failed to verify a server.
enum SystemAuthorities {
    /// The time for which the parsed bundle is used, and so the delay until a CA that was removed is distrusted.
    static let cacheSeconds: Int = 60
    /// The path that is built into libcurl.
    static let defaultFile: String = "/etc/ssl/certs/ca-certificates.crt"
    /// libcurl itself ignores this variable.
    private static let named: String? = Environment.all["SSL_CERT_FILE"]
    private static let installed: String? = find { access($0, R_OK) == 0 }

    /// The file's path; nil where libcurl finds it by itself.
    static var file: String? { usable(named) ?? installed }

    /// The path, if it has a readable file that is not empty. It is checked at each use, since it may appear later.
    static func usable(_ path: String?) -> String? {
        guard let path, let first = try? File(path: path, flags: O_RDONLY | O_NONBLOCK).bytes(at: 0, count: 1) else {
            return nil
        }
        return first.isEmpty ? nil : path
    }

    static func find(_ isThere: (String) -> Bool) -> String? {
        let others = [
            "/etc/pki/tls/certs/ca-bundle.crt",  // Fedora, RHEL
            "/etc/ssl/ca-bundle.pem",  // openSUSE
            "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
        ]
        return isThere(defaultFile) ? nil : others.first(where: isThere)
    }
}
