import ChunkCore

/// Where a bucket is, and who asks for it. Its description shows no secret. Value type.
///
/// It is read from the variables of AWS's and KServe's clients, which are also the usual keys of their Secrets.
package struct BucketProfile: Hashable, Sendable, CustomStringConvertible {
    /// The raw value is the name in requests to the agent.
    package enum Field: String, CaseIterable, Sendable {
        case accessKeyID = "AWS_ACCESS_KEY_ID"
        case secretAccessKey = "AWS_SECRET_ACCESS_KEY"
        case sessionToken = "AWS_SESSION_TOKEN"
        case role = "AWS_ROLE_ARN"
        case identityToken = "AWS_WEB_IDENTITY_TOKEN"
        case region = "AWS_REGION"
        case endpoint = "AWS_ENDPOINT_URL_S3"
        case tokenService = "AWS_ENDPOINT_URL_STS"
        case sessionName = "AWS_ROLE_SESSION_NAME"
        case usesFIPS = "AWS_USE_FIPS_ENDPOINT"
        case usesDualStack = "AWS_USE_DUALSTACK_ENDPOINT"

        /// In order of precedence.
        fileprivate var otherNames: [String] {
            switch self {
            case .accessKeyID: ["awsAccessKeyID"]
            case .secretAccessKey: ["awsSecretAccessKey"]
            case .region: ["AWS_DEFAULT_REGION", "S3_REGION"]
            case .endpoint: ["AWS_ENDPOINT_URL", "AWS_S3_ENDPOINT", "S3_ENDPOINT"]
            case .sessionToken: ["AWS_SECURITY_TOKEN"]
            case .role, .identityToken, .tokenService, .sessionName, .usesFIPS, .usesDualStack: []
            }
        }
    }

    /// Limit of all values together. A larger profile could not be stored for later reads.
    package static let maxBytes: Int = 7 << 10

    private var values: [Field: String] = [:]

    /// Other variables are ignored, and a blank one counts as unset.
    package init(variables: [String: String] = [:]) {
        func value(_ name: String) -> String? {
            variables[name].map { TextFile(text: $0).trimmedValue }.flatMap { $0.isEmpty ? nil : $0 }
        }
        for field in Field.allCases { values[field] = ([field.rawValue] + field.otherNames).compactMap(value).first }
        if let host: String = values[.endpoint], !host.contains("://") {
            let isPlain: Bool = ["0", "false"].contains(value("S3_USE_HTTPS")?.lowercased() ?? "")
            values[.endpoint] = (isPlain ? "http://" : "https://") + host
        }
    }

    package subscript(field: Field) -> String? {
        get { values[field] }
        set { values[field] = newValue }
    }

    package var variables: [String: String] { Dictionary(uniqueKeysWithValues: values.map { ($0.rawValue, $1) }) }
    package var isEmpty: Bool { values.isEmpty }
    package var isAnonymous: Bool { values[.accessKeyID] == nil && values[.role] == nil }
    package var variant: AWSRegion.Variant {
        var variant: AWSRegion.Variant = values[.usesFIPS]?.lowercased() == "true" ? .fips : []
        if values[.usesDualStack]?.lowercased() == "true" { variant.insert(.dualStack) }
        return variant
    }

    /// Why it cannot be used; nil if it can. It quotes no value.
    package var problem: String? {
        if values.values.reduce(0, { $0 + $1.utf8.count }) > Self.maxBytes {
            return "the S3 credentials have more than \(Self.maxBytes) bytes"
        }
        // Some values become header fields.
        let malformed: Field? = Field.allCases.first { values[$0]?.utf8.contains { $0 < 32 || $0 == 127 } == true }
        if let malformed { return "\(malformed.rawValue) contains a line break or another control character" }
        if (values[.accessKeyID] == nil) != (values[.secretAccessKey] == nil) {
            return "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together"
        }
        if values[.accessKeyID] == nil, values[.role] != nil, values[.identityToken] == nil {
            return "AWS_ROLE_ARN is set, but there is no web identity token"
        }
        for field in [Field.usesFIPS, .usesDualStack]
        where !["true", "false"].contains(values[field]?.lowercased() ?? "false") {
            return "\(field.rawValue): expected true or false"
        }
        let invalid: Field? = [.endpoint, .tokenService].first { values[$0].map { BucketEndpoint($0) == nil } ?? false }
        return invalid.map { "\($0 == .endpoint ? "the S3 endpoint" : $0.rawValue): expected \(BucketEndpoint.form)" }
    }

    package var description: String { "S3 profile" }
}
