package import NIOCore
package import SwiftProtobuf

/// The messages of a gRPC call on the wire: each has a byte that tells whether it is compressed, its length in four
/// bytes, and its bytes. Nothing is compressed here.
package enum CallMessages {
    package static func write(_ message: some Message, to buffer: inout ByteBuffer) throws {
        write(serialized: try message.serializedBytes(), to: &buffer)
    }

    package static func write(serialized bytes: [UInt8], to buffer: inout ByteBuffer) {
        buffer.writeInteger(UInt8(0))
        buffer.writeInteger(UInt32(bytes.count))
        buffer.writeBytes(bytes)
    }

    /// Reads the message of a request.
    package static func readOne<Item: Message>(_ buffer: ByteBuffer, as type: Item.Type) throws(RPCError) -> Item {
        let items: [Item] = try read(buffer, as: type)
        guard items.count == 1 else { throw RPCError(.invalidArgument, "\(items.count) requests in one call") }
        return items[0]
    }

    /// Reads all messages of a call.
    package static func read<Item: Message>(_ buffer: ByteBuffer, as type: Item.Type) throws(RPCError) -> [Item] {
        var (rest, items) = (buffer, [Item]())
        while rest.readableBytes > 0 {
            guard let isCompressed = rest.readInteger(as: UInt8.self), let length = rest.readInteger(as: UInt32.self),
                let bytes = rest.readBytes(length: Int(length))
            else { throw RPCError(.invalidArgument, "the call ends within a message") }
            guard isCompressed == 0 else { throw RPCError(.unimplemented, "compressed messages are not supported") }
            do { items.append(try Item(serializedBytes: bytes)) } catch {
                throw RPCError(.invalidArgument, "not a \(Item.protoMessageName): \(error)")
            }
        }
        return items
    }
}
