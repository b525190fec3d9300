import LinuxSystem
import NIOCore
import NIOPosix

/// The threads that serve the network. Each kind of client has its own, so that none can hold up another.
///
/// They last as long as the process, so that work that ends late still finds them.
package enum EventLoops {
    package static let control = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    package static let metrics = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    /// Plain HTTP on loopback costs a fraction of what peers cost.
    package static let mirror = MultiThreadedEventLoopGroup(numberOfThreads: min(16, (Processors.usable + 3) / 4))
    /// The Hub service and the mirror service.
    package static let pods = MultiThreadedEventLoopGroup(numberOfThreads: min(16, (Processors.usable + 1) / 2))
    /// Accepts peers' connections. A ping must not wait in the kernel's queue while many peers shake hands.
    package static let accepting = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    /// Serves peers, at the usual priority: on a busy node, niced threads get so little time that peers turn to the
    /// registry. NIO cannot add threads to a group, so all of them exist while the node is idle.
    package static let peers = {
        let group = MultiThreadedEventLoopGroup(numberOfThreads: min(maxPeerLoops, Processors.usable))
        for loop in group.makeIterator() { loop.execute { Thread.nameCurrent("serving") } }
        return group
    }()
    /// A slow core encrypts and sends 3.5 Gbit/s, so this many fill a link of 100 Gbit/s.
    private static let maxPeerLoops: Int = 32
}
