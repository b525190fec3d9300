/// A message of D-Bus, as far as systemd's manager needs it: the D-Bus specification, "Message Protocol".
package struct BusMessage: Equatable, Sendable {
    package enum Argument: Sendable {
        case string(String)
        case integer(Int32)
    }

    /// Limit of a message. The longest announce a unit's properties, with a few KiB.
    package static let maxBytes = 16 << 20
    /// The part of a header that tells a message's length.
    static let prefixBytes = 16

    /// The name of a signal.
    package var member: String?
    package var errorName: String?
    package var replySerial: UInt32?
    /// The body's strings and numbers, with structures and variants flattened, up to the first value of another type.
    package var values: [String] = []

    /// A method call, in little-endian order like all of systemd's messages on the supported architectures.
    package static func call(
        _ interface: String, _ member: String, at path: String, _ arguments: [Argument], serial: UInt32
    ) -> [UInt8] {
        var (body, signature) = (Writer(), "")
        for argument in arguments {
            switch argument {
            case .string(let text): body.string(text)
            case .integer(let number): body.number(UInt32(bitPattern: number))
            }
            if case .string = argument { signature += "s" } else { signature += "i" }
        }
        // They begin at a multiple of 8, so they are aligned as if they were alone.
        var fields = Writer()
        let strings: [(UInt8, String, String)] = [
            (1, "o", path), (2, "s", interface), (3, "s", member), (6, "s", "org.freedesktop.systemd1"),
            (8, "g", signature),
        ]
        for (code, type, text) in strings where !text.isEmpty {
            fields.align(8)
            fields.bytes.append(code)
            fields.signature(type)
            if type == "g" { fields.signature(text) } else { fields.string(text) }
        }
        var message = Writer(bytes: [UInt8(ascii: "l"), 1, 0, 1])
        for number in [UInt32(body.bytes.count), serial, UInt32(fields.bytes.count)] { message.number(number) }
        message.bytes += fields.bytes
        message.align(8)
        return message.bytes + body.bytes
    }

    /// The length of the message that begins with these bytes; nil if it is not supported.
    package static func length(of bytes: [UInt8]) -> Int? {
        var reader = Reader(bytes: bytes, offset: 4)
        guard bytes.first == UInt8(ascii: "l"), let body = reader.number(), reader.number() != nil,
            let fields = reader.number()
        else { return nil }
        let length = (prefixBytes + Int(fields) + 7) / 8 * 8 + Int(body)
        return length <= maxBytes ? length : nil
    }

    package init?(_ bytes: [UInt8]) {
        var reader = Reader(bytes: bytes, offset: 12)
        guard Self.length(of: bytes) == bytes.count, let size = reader.number() else { return nil }
        var fields: [String: String] = [:]
        while reader.offset < Self.prefixBytes + Int(size) {
            var field: [String] = []
            guard reader.read("(yv)", into: &field), field.count == 2 else { return nil }
            fields[field[0]] = field[1]
        }
        (member, errorName, replySerial) = (fields["3"], fields["4"], fields["5"].flatMap { UInt32($0) })
        reader.align(8)
        _ = reader.read(fields["8"] ?? "", into: &values)
    }

    private struct Writer {
        var bytes: [UInt8] = []

        mutating func align(_ size: Int) { while bytes.count % size != 0 { bytes.append(0) } }
        mutating func signature(_ text: String) { bytes += [UInt8(text.utf8.count)] + text.utf8 + [0] }

        mutating func number(_ value: UInt32) {
            align(4)
            bytes += (0..<4).map { UInt8(truncatingIfNeeded: value >> (8 * $0)) }
        }

        mutating func string(_ text: String) {
            number(UInt32(text.utf8.count))
            bytes += Array(text.utf8) + [0]
        }
    }

    private struct Reader {
        let bytes: [UInt8]
        var offset: Int

        mutating func align(_ size: Int) { offset = (offset + size - 1) / size * size }

        mutating func take(_ count: Int) -> ArraySlice<UInt8>? {
            guard offset + count <= bytes.count else { return nil }
            offset += count
            return bytes[offset - count..<offset]
        }

        mutating func number() -> UInt32? {
            align(4)
            return take(4)?.reversed().reduce(0) { $0 << 8 | UInt32($1) }
        }

        mutating func text(isSignature: Bool) -> String? {
            guard let count = isSignature ? take(1)?.first.map(Int.init) : number().map(Int.init) else { return nil }
            return take(count + 1).map { String(decoding: $0.dropLast(), as: UTF8.self) }
        }

        mutating func read(_ signature: String, into values: inout [String], isInVariant: Bool = false) -> Bool {
            for type in signature where type != ")" {
                let value: String?
                switch type {
                case "(":
                    align(8)
                    continue
                case "v" where !isInVariant:
                    guard let inner = text(isSignature: true), read(inner, into: &values, isInVariant: true) else {
                        return false
                    }
                    continue
                case "y": value = take(1)?.first.map { "\($0)" }
                case "u", "b": value = number().map { "\($0)" }
                case "s", "o", "g": value = text(isSignature: type == "g")
                default: value = nil
                }
                guard let value else { return false }
                values.append(value)
            }
            return true
        }
    }
}
