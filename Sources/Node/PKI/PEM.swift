import CTLS
import ChunkCore

enum PEM {
    /// The text of a file, in the form in which it is passed on to other nodes.
    static func text(of file: [UInt8]) -> String { String(decoding: PEMFile(file).bytes, as: UTF8.self) }

    /// The text that `write` produces with OpenSSL. If it returns false, the error has `failure` and OpenSSL's reason.
    static func text(orFail failure: String, _ write: (OpaquePointer) -> Bool) throws(IssuerError) -> String {
        ERR_clear_error()
        let output: OpaquePointer? = BIO_new(BIO_s_mem())
        defer { BIO_free(output) }
        guard let output, write(output) else { throw IssuerError(fromOpenSSL: failure) }
        var bytes = [UInt8](repeating: 0, count: BIO_ctrl_pending(output))
        guard BIO_read(output, &bytes, Int32(bytes.count)) == bytes.count else {
            throw IssuerError(fromOpenSSL: failure)
        }
        return String(decoding: bytes, as: UTF8.self)
    }
}

extension IssuerError {
    /// Takes the cause from the thread's error queue, and empties that.
    init(fromOpenSSL failure: String) {
        let reason: String? = ERR_reason_error_string(ERR_peek_error()).map { String(cString: $0) }
        ERR_clear_error()
        self.init(.unavailable, "\(failure): \(reason ?? "OpenSSL failed")")
    }
}
