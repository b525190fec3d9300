import RegistryClient

let hostsFuzzTargets: [FuzzTarget] = [FuzzTarget(name: "hosts-toml", run: fuzzHosts)]

/// chunkd rewrites these files for containerd, so what it reads must survive writing.
@Sendable private func fuzzHosts(_ bytes: [UInt8]) {
    let hosts: RegistryHosts
    do { hosts = try RegistryHosts(toml: bytes) } catch {
        return require(!error.message.contains(corpusSecret), "an error quotes a value")
    }
    require(hosts.mirrors.count <= RegistryHosts.maxMirrors, "\(hosts.mirrors.count) mirrors")
    require(hosts.mirrors.allSatisfy { $0.url != nil }, "a mirror without a URL")
    require(Set(hosts.mirrors.map(\.address)).count == hosts.mirrors.count, "a mirror occurs twice")
    for host in hosts.mirrors + [hosts.server] {
        let counts = [host.caFiles.count, host.clients.count, host.headers.count] + host.headers.values.map(\.count)
        require(counts.allSatisfy { $0 <= RegistryHosts.maxItems }, "a list exceeds its limit")
    }
    _ = hosts.withAbsolutePaths(in: "/etc/certs.d/r.example").mappingFiles { path in
        require(path.utf8.first == UInt8(ascii: "/"), "a relative path remains")
        return path
    }
    let written = Array(hosts.toml.utf8)
    // Escapes can make the text longer than the original.
    guard written.count <= RegistryHosts.maxBytes else { return }
    var expected = hosts
    expected.mirrors = hosts.mirrors.map(namingKeyFiles)
    expected.server = namingKeyFiles(hosts.server)
    let again = required("reading a written file") { try RegistryHosts(toml: written) }
    require(again == expected, "writing and reading changes the hosts")
}

/// A key that is in its certificate's file is written as that file's name.
private func namingKeyFiles(_ host: RegistryHosts.Host) -> RegistryHosts.Host {
    var host = host
    for (number, client) in host.clients.enumerated() where client.keyFile.isEmpty {
        host.clients[number].keyFile = client.certificateFile
    }
    return host
}
