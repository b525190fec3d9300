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
        let answer: String =
            "status \(head.status)" + (words.isEmpty ? "" : ", " + OCISpecError.quote(words, limit: 200))
        let actual: String? = head.first("x-amz-bucket-region") ?? document["Region"]
        let (kind, text, fault): Verdict =
            temporary(head, code) ?? misdirected(head, code, to: actual) ?? outdated(head, code, said)
            ?? refused(head, code)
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
        if let actual, actual != region, head.status <= 400, endpoint.accepts(region: actual) {
            let text: String = "\(subject) is in the region \(actual), not \(region): set the region, or its endpoint"
            return (.configuration, text, .region(actual))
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
            || head.status < 404 && said.lowercased().contains("expired")
        {
            return (.unauthorized, "the credentials for \(subject) have expired", .expired)
        }
        guard action == .read, head.status == 412 || head.status == 404 && code != "NoSuchBucket" else { return nil }
        return (.notFound, RegistryError.changed(subject).message, .changed)
    }

    private func refused(_ head: ResponseHead, _ code: String) -> Verdict {
        switch (code, action) {
        case ("InvalidObjectState", _):
            return (.notFound, "\(subject) is archived: restore it, or leave it out with an exclude pattern", nil)
        case ("NoSuchBucket", _): return (.notFound, "the bucket of \(subject) does not exist at \(endpoint)", nil)
        case ("InvalidAccessKeyId", _): return (.unauthorized, "\(endpoint) does not know the access key", nil)
        case ("SignatureDoesNotMatch", _):
            return (.unauthorized, "\(endpoint) rejects the signature: check AWS_SECRET_ACCESS_KEY", nil)
        case ("InvalidToken", _): return (.unauthorized, "\(endpoint) rejects the session token", nil)
        case (_, .assumeRole):
            return (.unauthorized, "the web identity may not assume \(subject): check the role's trust policy", nil)
        case _ where head.status == 401 || head.status == 403:
            let (verb, permission): (String, String) =
                action == .list ? ("list", "s3:ListBucket") : ("read", "s3:GetObject")
            let reason: String =
                missingCredentials.map { "no credentials were sent: \($0)" }
                ?? "the credentials need the permission \(permission)"
            return (.unauthorized, "cannot \(verb) \(subject) at \(endpoint): \(reason)", nil)
        default: return (.unexpectedStatus, "\(endpoint) refuses a request for \(subject)", nil)
        }
    }
}
