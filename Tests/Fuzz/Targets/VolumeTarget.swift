import OCISpec
import Snapshotter

/// `KEY=VALUE` entries, separated by NUL. Those that start with `!` belong to the Secret.
@Sendable func fuzzVolumeAttributes(_ bytes: [UInt8]) {
    var (attributes, secret): ([String: String], [String: String]) = ([:], [:])
    for entry in bytes.split(separator: 0) {
        let key = entry.prefix { $0 != UInt8(ascii: "=") }
        let name = String(decoding: key, as: UTF8.self)
        let value = String(decoding: entry.dropFirst(key.count + 1), as: UTF8.self)
        if name.hasPrefix("!") { secret[String(name.dropFirst())] = value } else { attributes[name] = value }
    }
    guard let source = try? VolumeSource(attributes: attributes, secret: secret) else { return }
    require((try? Reference(source.reference.description)) == source.reference, "the agent reads another reference")
    guard source.reference.originKind != .bucket else {
        let others = source.credentials.flatMap { $0.token ?? $0.dockerConfig ?? $0.password }
        require(source.credentials != nil || secret.isEmpty || attributes.count > 1, "a Secret is ignored")
        return require(others == nil, "credentials go to the wrong origin")
    }
    require((source.credentials == nil) == secret.isEmpty, "a Secret is ignored")
    guard let credentials = source.credentials else { return }
    let forRegistry = credentials.dockerConfig ?? credentials.password
    require(
        (source.reference.isInRegistry ? credentials.token : forRegistry) == nil, "credentials go to the wrong origin")
}
