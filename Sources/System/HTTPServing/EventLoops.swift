import LinuxSystem
import NIOCore
import NIOPosix

/// The threads that serve the network. Each kind of client has its own, so that none can hold up another.
///
/// They last as long as the process, so that work that ends late still finds them.
package enum EventLoops {
    package static let control = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    package static let metrics = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    package static let mirror = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    /// Accepts peers' connections. A ping must not wait in the kernel's queue while many peers shake hands.
    package static let accepting = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    /// Serves peers. One core encrypts about 25 Gbit/s for them. Readers on this node come first, so peers never have more
    /// than half of its cores: a reader that wakes finds one that is free.
    package static let peers = {
        let group = MultiThreadedEventLoopGroup(numberOfThreads: min(4, max(1, System.coreCount / 2)))
        for loop in group.makeIterator() { loop.execute { Thread.setCurrentNiceness(10) } }
        return group
    }()
}
