import HTTPTransfer
import LinuxSystem
import OCISpec
import RegistryClient

/// The causes of errors that the client can do something about. They are a `RegistryError`'s `cause`.
enum BucketFault: Error, Equatable {
    /// The bucket is in this region.
    case region(String)
    case expired
    /// The object has been overwritten or deleted.
    case changed
}

extension RegistryError {
    var fault: BucketFault? { cause as? BucketFault }

    static func changed(_ name: String) -> RegistryError {
        var error = RegistryError(.notFound, "\(name) was overwritten or deleted after it was listed")
        error.cause = BucketFault.changed
        return error
    }
}

/// Turns an error response of S3 or STS into a message with its cause. Value type.
package struct StoreRefusal: Sendable {
    package enum Action: Sendable { case list, read, assumeRole }

    /// S3 accepts signatures whose time is off by up to 15 minutes.
    private static let maxSkew: Double = 900

    private let action: Action
    private let subject: String
    private let endpoint: BucketEndpoint
    var region: String = ""
    /// Where credentials should have come from, if the request had none.
    var missingCredentials: String?
    /// What a message must not repeat.
    var secrets: [String] = []

    /// - Parameter subject: the quoted name of the prefix, object or role.
    package init(_ action: Action, _ subject: String, at endpoint: BucketEndpoint) {
        (self.action, self.subject, self.endpoint) = (action, subject, endpoint)
    }

    package func error(_ head: ResponseHead, _ body: [UInt8]) -> RegistryError {
        let document = XMLText(body[...])
        let code: String = document["Code"] ?? ""
        // The other elements may repeat the request, with its token.
        let said: String = secrets.reduce(document["Message"] ?? "") { $0.replacing($1, with: "[secret]") }
        let words: String = [code, said].filter { !$0.isEmpty }.joined(separator: ": ")
        // AWS names the policy at the end, and all of it must fit into a pod's event.
        let shown: String = words.count > 380 ? "\(words.prefix(150))...\(words.suffix(227))" : words
        let answer: String =
            "status \(head.status)" + (words.isEmpty ? "" : ", " + OCISpecError.quote(shown, limit: 380))
        let actual: String? = head.first("x-amz-bucket-region") ?? document["Region"]
        let (kind, text, fault): Verdict =
            temporary(head, code) ?? misdirected(head, code, to: actual) ?? outdated(head, code, said)
            ?? refused(head, code, said)
        var error = RegistryError(kind, "\(text) (\(answer))", status: head.status)
        error.cause = fault
        return error
    }

    private typealias Verdict = (RegistryError.Code, String, BucketFault?)

    private func temporary(_ head: ResponseHead, _ code: String) -> Verdict? {
        if head.status == 429 || ["SlowDown", "Throttling"].contains(code) {
            return (.rateLimited, "\(endpoint) asks for fewer requests for \(subject)", nil)
        }
        let isTemporary: Bool = head.status >= 500 || ["RequestTimeout", "IDPCommunicationError"].contains(code)
        return isTemporary ? (.serverError, "\(endpoint) failed to answer a request for \(subject)", nil) : nil
    }

    private func misdirected(_ head: ResponseHead, _ code: String, to actual: String?) -> Verdict? {
        if let actual, actual != region, head.status <= 400, action != .assumeRole,
            endpoint.isAWS ? AWSRegion(actual) != nil : endpoint.accepts(region: actual)
        {
            let text: String = "\(subject) is in the region \(actual), not \(region): set the region, or its endpoint"
            let leavesPartition: Bool = endpoint.isAWS && AWSRegion(actual)?.partition != AWSRegion(region)?.partition
            return (.configuration, text, endpoint.accepts(region: actual) && !leavesPartition ? .region(actual) : nil)
        }
        if (300..<400).contains(head.status) {
            return (.redirectRefused, "\(endpoint) redirects \(subject) elsewhere: use the endpoint of its region", nil)
        }
        guard ["AuthorizationHeaderMalformed", "InvalidRegion", "IllegalLocationConstraintException"].contains(code)
        else { return nil }
        return (.configuration, "\(endpoint) does not accept the region \(region) for \(subject): set AWS_REGION", nil)
    }

    private func outdated(_ head: ResponseHead, _ code: String, _ said: String) -> Verdict? {
        let skew: Double =
            head.first("Date").flatMap { HTTPDate.seconds($0) }.map { WallClock.seconds - Double($0) } ?? 0
        let isSigned: Bool = missingCredentials == nil && action != .assumeRole
        if code == "RequestTimeTooSkewed" || isSigned && head.status == 403 && abs(skew) > Self.maxSkew {
            let amount: String = abs(skew) < 60 ? "differs from" : "is \(Int(abs(skew) / 60)) minutes "
            let side: String = abs(skew) < 60 ? "" : skew > 0 ? "ahead of" : "behind"
            return (.unreachable, "this node's clock \(amount)\(side) that of \(endpoint): synchronize it", nil)
        }
        if ["ExpiredToken", "ExpiredTokenException", "TokenRefreshRequired"].contains(code)
            || head.status < 404 && said.lowercased().contains("expired") && Self.deniedAction(in: said) == nil
        {
            return (.unauthorized, "the credentials for \(subject) have expired", .expired)
        }
        guard action == .read, head.status == 412 || head.status == 404 && code != "NoSuchBucket" else { return nil }
        return (.notFound, RegistryError.changed(subject).message, .changed)
    }

    /// The action in AWS's "User: … is not authorized to perform: kms:Decrypt on resource: …".
    private static func deniedAction(in said: String) -> Substring? {
        guard let words: Range<String.Index> = said.firstRange(of: "not authorized to perform: ") else { return nil }
        return said[words.upperBound...].prefix(64).prefix { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == ":") }
    }

    private func denial(_ said: String) -> String {
        if let missingCredentials { return "no credentials were sent: \(missingCredentials)" }
        if let named: Substring = Self.deniedAction(in: said) { return "\(named) is denied" }
        return "the credentials need the permission " + (action == .list ? "s3:ListBucket" : "s3:GetObject")
    }

    private func refused(_ head: ResponseHead, _ code: String, _ said: String) -> Verdict {
        switch (code, action) {
        case ("InvalidObjectState", _):
            return (.notFound, "\(subject) is archived: restore it, or leave it out with an exclude pattern", nil)
        case ("NoSuchBucket", _): return (.notFound, "the bucket of \(subject) does not exist at \(endpoint)", nil)
        case ("InvalidAccessKeyId", _):
            let partition: String? = endpoint.isAWS ? AWSRegion(region)?.partition.name : nil
            let place: String = partition.map { " in the partition \($0) of the region \(region)" } ?? ""
            return (.unauthorized, "\(endpoint) does not know the access key" + place, nil)
        case ("SignatureDoesNotMatch", _):
            return (.unauthorized, "\(endpoint) rejects the signature: check AWS_SECRET_ACCESS_KEY", nil)
        case ("InvalidToken", _): return (.unauthorized, "\(endpoint) rejects the session token", nil)
        case ("AccessDenied", .assumeRole):
            return (.unauthorized, "the web identity may not assume \(subject): check the role's trust policy", nil)
        case (_, .assumeRole): return (.unauthorized, "\(endpoint) gives no session of \(subject)", nil)
        case _ where head.status == 401 || head.status == 403:
            // Other codes have other causes than a permission, such as a disabled account or key.
            let isDenial: Bool = ["", "AccessDenied"].contains(code) || missingCredentials != nil
            let text: String = "cannot \(action == .list ? "list" : "read") \(subject) at \(endpoint)"
            return (.unauthorized, isDenial ? "\(text): \(denial(said))" : text, nil)
        default: return (.unexpectedStatus, "\(endpoint) refuses a request for \(subject)", nil)
        }
    }
}
