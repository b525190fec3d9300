import Glibc
import NIOCore

/// Asks the kernel how it has delivered the responses of one connection. It belongs to the channel's event loop.
struct DeliveryMeter {
    /// The first 168 bytes of `struct tcp_info` in linux/tcp.h. glibc declares fewer.
    private typealias Info = InlineArray<21, UInt64>
    /// The places of `tcpi_bytes_acked` and `tcpi_delivery_rate` (Linux 4.9) in it.
    private static let word: (acknowledged: Int, rate: Int) = (15, 20)

    private var acknowledged: UInt64 = 0

    /// What was delivered since the last call. Nil if the kernel does not tell.
    mutating func sample(_ channel: any Channel) -> DeliveryGauge.Sample? {
        guard let socket = channel as? any SocketOptionProvider else { return nil }
        let answer: EventLoopFuture<Info> = socket.unsafeGetSocketOption(
            level: SocketOptionLevel(IPPROTO_TCP), name: SocketOptionName(TCP_INFO))
        // On the event loop, the future is complete already.
        var found: Info?
        answer.assumeIsolated().whenSuccess { found = $0 }
        guard let info = found, info[Self.word.acknowledged] >= acknowledged else { return nil }
        defer { acknowledged = info[Self.word.acknowledged] }
        return DeliveryGauge.Sample(bytes: info[Self.word.acknowledged] - acknowledged, rate: info[Self.word.rate])
    }
}
