package import Containerd
internal import FoundationEssentials
package import OCISpec

/// What a pod's volume asks for: docs/use/volumes.md. Attributes and Secrets are written by tenants, so only known
/// keys are used, and no error quotes a Secret's value.
package struct VolumeSource: Sendable {
    /// The `credentials` of `POST /v1/volumes`.
    package struct Credentials: Encodable, Equatable, Sendable {
        package var token: String?
        package var username: String?
        package var password: String?
        package var dockerConfig: String?
        package var s3: [String: String]?
    }

    private struct ServiceAccountToken: Decodable { let token: String }

    package static let maxAttributeBytes: Int = 4096
    /// Limit of the values that are used. With JSON's escapes, they still fit into the agent's 64 KiB per request.
    package static let maxSecretBytes: Int = 24 << 10
    /// The kubelet adds the pod's name and similar attributes under this prefix.
    static let kubeletPrefix: String = "csi.storage.k8s.io/"
    private static let keys: [String] =
        ["reference", "include", "exclude", "layout", "download"] + bucketKeys.keys.sorted()
    /// The values of the agent's `DownloadMode`.
    private static let downloadModes: [String] = ["background", "on-demand", "complete"]
    /// The attributes that only a bucket has, and the variables for which they stand.
    private static let bucketKeys: [String: BucketProfile.Field] = [
        "endpoint": .endpoint, "region": .region, "roleArn": .role,
    ]
    /// The audience of the CSIDriver's token request.
    private static let audience: String = "sts.amazonaws.com"

    package let reference: Reference
    /// Nil for anonymous access.
    package let credentials: Credentials?
    let podUID: String?
    package let download: String?

    package init(attributes: [String: String], secret: [String: String]) throws(RPCError) {
        let reference: Reference = try Self.reference(in: attributes)
        self.reference = reference
        podUID = attributes[Self.kubeletPrefix + "pod.uid"]
        download = attributes["download"]
        if let mode = attributes["download"], !Self.downloadModes.contains(mode) {
            let known = Self.downloadModes.joined(separator: ", ")
            throw RPCError(
                .invalidArgument, "volumeAttributes: download: expected \(known), found \(OCISpecError.quote(mode))")
        }
        if reference.originKind == .bucket {
            let profile: BucketProfile = try Self.profile(attributes, secret)
            credentials = profile.isEmpty ? nil : Credentials(s3: profile.variables)
            return
        }
        if let key: String = Self.bucketKeys.keys.sorted().first(where: { attributes[$0] != nil }) {
            throw RPCError(.invalidArgument, "volumeAttributes: \(key) needs an s3:// reference")
        }
        credentials = try Self.credentials(in: secret, for: reference.originKind)
    }

    /// Attributes take precedence over the Secret. The pod's token is sent only if the volume names a role.
    private static func profile(_ attributes: [String: String], _ secret: [String: String]) throws(RPCError)
        -> BucketProfile
    {
        guard secret.isEmpty || !BucketProfile(variables: secret).isEmpty else {
            throw RPCError(
                .invalidArgument,
                "nodePublishSecretRef: the Secret must contain AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        }
        var variables: [String: String] = secret
        for (key, field) in bucketKeys { variables[field.rawValue] = attributes[key] ?? secret[field.rawValue] }
        var profile = BucketProfile(variables: variables)
        if profile[.role] != nil, profile[.accessKeyID] != nil {
            throw RPCError(
                .invalidArgument,
                "roleArn and AWS_ROLE_ARN are for the pod's service account, and cannot be combined with an access key")
        }
        if profile[.role] != nil, profile[.identityToken] == nil {
            let text = Data((attributes[kubeletPrefix + "serviceAccount.tokens"] ?? "").utf8)
            guard let token = try? JSONDecoder().decode([String: ServiceAccountToken].self, from: text)[audience] else {
                throw RPCError(
                    .failedPrecondition,
                    "roleArn needs the pod's token: the cluster's operator must set the chart's s3.serviceAccountTokens"
                )
            }
            profile[.identityToken] = token.token
        }
        if let problem: String = profile.problem { throw RPCError(.invalidArgument, problem) }
        return profile
    }

    private static func reference(in attributes: [String: String]) throws(RPCError) -> Reference {
        func invalid(_ problem: String) -> RPCError { RPCError(.invalidArgument, "volumeAttributes: " + problem) }
        for (key, value) in attributes.sorted(by: { $0.key < $1.key }) where !key.hasPrefix(kubeletPrefix) {
            guard keys.contains(key) else {
                throw invalid("unknown key \(OCISpecError.quote(key)); expected \(keys.joined(separator: ", "))")
            }
            guard value.utf8.count <= maxAttributeBytes else {
                throw invalid("\(key) has \(value.utf8.count) bytes, limit \(maxAttributeBytes)")
            }
        }
        guard let text: String = attributes["reference"] else {
            throw invalid("reference is required, such as hf://org/model or registry.example/name:tag")
        }
        let layout: FileSelection.Layout? = attributes["layout"].flatMap { FileSelection.Layout(rawValue: $0) }
        if let name: String = attributes["layout"], layout == nil {
            let known: String = FileSelection.Layout.allCases.map(\.rawValue).joined(separator: " or ")
            throw invalid("layout: expected \(known), found \(OCISpecError.quote(name))")
        }
        do throws(OCISpecError) {
            return try Reference(trimmed(text[...])).selecting(
                include: PatternList.split(attributes["include"] ?? ""),
                exclude: PatternList.split(attributes["exclude"] ?? ""), layout: layout)
        } catch { throw invalid(error.message) }
    }

    private static func trimmed(_ text: Substring) -> String {
        var rest: Substring = text.drop(while: \.isWhitespace)
        while rest.last?.isWhitespace == true { rest.removeLast() }
        return String(rest)
    }

    /// Takes only what the reference's origin needs, so that one Secret can serve both kinds.
    private static func credentials(in secret: [String: String], for origin: OriginKind) throws(RPCError)
        -> Credentials?
    {
        guard !secret.isEmpty else { return nil }
        var found: Credentials = Credentials()
        if origin == .hub {
            found.token = secret["token"] ?? secret["HF_TOKEN"] ?? secret["HUGGING_FACE_HUB_TOKEN"]
        } else if let config: String = secret[".dockerconfigjson"] {
            found.dockerConfig = config
        } else if let username: String = secret["username"], let password: String = secret["password"] {
            (found.username, found.password) = (username, password)
        }
        let values: [String?] = [found.token, found.username, found.password, found.dockerConfig]
        let size: Int = values.reduce(0) { $0 + ($1?.utf8.count ?? 0) }
        guard size > 0 else {
            let needed: String = origin == .hub ? "token or HF_TOKEN" : ".dockerconfigjson, or username and password"
            throw RPCError(.invalidArgument, "nodePublishSecretRef: the Secret must contain \(needed)")
        }
        guard size <= maxSecretBytes else {
            throw RPCError(
                .invalidArgument, "nodePublishSecretRef: the credentials have \(size) bytes, limit \(maxSecretBytes)")
        }
        return found
    }
}
