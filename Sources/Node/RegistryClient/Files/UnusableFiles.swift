import HTTPTransfer
import LinuxSystem
import OCISpec

/// Finds configured files that cannot be used. A request goes ahead without them, since it may not need them, so they
/// are named when it fails, and by `chunkctl doctor`.
extension RegistryConfiguration {
    /// The problems of the CAs and the client certificate for a host.
    func tlsProblems(_ key: String) -> [String] {
        let entry: HostConfiguration? = entry(key)
        var found: [String?] = []
        var clientFiles: [String] = []
        if let file: String = entry?.caFile {
            found.append(LocalFile.problem(authorities: file, isRequired: true))
        } else {
            found.append(Environment.all["SSL_CERT_FILE"].flatMap { LocalFile.problem(pem: $0) })
            found.append(LocalFile.problem(ExtendedAuthorities.systemFile))
        }
        for directory in directories(of: key) {
            if let closed: String = LocalFile.problem(directory: directory) {
                found.append(closed)
                continue
            }
            if entry?.caFile == nil { found.append(LocalFile.problem(authorities: directory + "/ca.crt")) }
            clientFiles += [directory + "/client.crt", directory + "/client.key"]
        }
        if case .given = credentials { return found.distinctProblems }
        let named: [String] = [entry?.clientCertificateFile, entry?.clientKeyFile].compactMap { $0 }
        found += (named.isEmpty ? clientFiles : named).map { LocalFile.problem(pem: $0, isRequired: !named.isEmpty) }
        return found.distinctProblems
    }

    /// The problems of all files for these registries, and of the files that all registries share. Blocks.
    func fileProblems(of registries: [String]) -> [String] {
        var found: [String?] = [registriesDirectory.flatMap { LocalFile.problem(directory: $0) }]
        var logins: [String] = loginFiles
        for registry in registries {
            found += tlsProblems(registry)
            for directory in directories(of: registry) where LocalFile.problem(directory: directory) == nil {
                found += CredentialStore.fileNames.map { LocalFile.problem(directory + "/" + $0) }
                logins.append(directory + "/auth.json")
            }
        }
        for file in logins {
            do throws(RegistryError) { _ = try DockerConfig.read(file) } catch { found.append(error.message) }
        }
        found += loginFiles.map { LocalFile.problem($0) }
        if hub.token?.isRequired == true { found.append(hub.token?.problem) }
        return found.distinctProblems
    }

    /// Adds the unusable files that may have caused a call's error.
    func namingUnusableFiles(_ error: RegistryError, of call: RegistryCall) -> RegistryError {
        // nginx answers 400 when a client certificate is missing, and the Hub 404 when a token is.
        let isRefusal: Bool =
            error.code == .unauthorized || error.status == 400 || call.hub != nil && error.status == 404
        guard isRefusal || [.unreachable, .circuitOpen].contains(error.code) else { return error }
        var found: [String?] = call.endpoint.origin.scheme == .https ? tlsProblems(call.endpoint.key) : []
        found += routeProblems(of: call)
        if isRefusal, let access: HubAccess = call.hub {
            if access.token == nil, !access.isExclusive { found.append(hub.token?.problem) }
        } else if isRefusal, actsForNode, call.other == nil {
            found.append(providers?.configurationProblem)
        }
        return error.adding(found.distinctProblems.filter { !error.message.contains($0) })
    }

    /// Adds the cause of a certificate error, as far as it is known. `key` names the host that failed.
    func explaining(certificateError error: RegistryError, at key: String, of call: RegistryCall) -> RegistryError {
        let files: [String] = tlsProblems(key) + routeProblems(of: call)
        var result: RegistryError = error.adding(files)
        if let file: String = entry(key)?.caFile, LocalFile.problem(authorities: file, isRequired: true) == nil {
            result = result.adding([
                "registries.\(key).caFile (\(file)) replaces the system's CAs, so only its CAs are trusted",
                "check that file, the server's certificate and this node's clock",
            ])
            result.remedy =
                "to trust the system's CAs too, remove registries.\(key).caFile, save the file as \(key)/ca.crt in "
                + "registriesDir, and reload chunkd"
        } else if files.isEmpty {
            result = result.adding([
                "check the server's certificate and this node's clock",
                "to trust its CA, save that as \(key)/ca.crt in registriesDir, or set registries.\(key).caFile",
            ])
        } else {
            result.remedy = "correct the file, or let chunkd's user read it"
        }
        return result
    }

    /// Empty for other processes and pods, since a parse error may quote the file.
    private func routeProblems(of call: RegistryCall) -> [String] {
        if case .given = credentials { return [] }
        guard !servesOthers, let registry: String = call.endpoint.route?.registry else { return [] }
        return routes?.problems(of: registry) ?? []
    }
}

extension [String?] {
    /// The problems that were found, each once, in order.
    var distinctProblems: [String] {
        var seen: Set<String> = []
        return compactMap { $0 }.filter { seen.insert($0).inserted }
    }
}
