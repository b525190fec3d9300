import Concurrency
import LinuxSystem
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(2))) struct WorkQueueTests {
    @Test func threadsStartForWaitingJobsUpToTheLimitAndEndWhenIdle() async throws {
        let queue = try WorkQueue("test", threads: 4, restMilliseconds: 20)
        #expect(queue.threads == 1)
        for _ in 0..<2 {
            let jobs = Monitor((begun: 0, ended: 0, mayEnd: false))
            for _ in 0..<10 {
                queue.post {
                    jobs.update { $0.begun += 1 }
                    _ = jobs.wait(until: Monotonic.now.adding(milliseconds: 100_000)) { $0.mayEnd ? true : nil }
                    jobs.update { $0.ended += 1 }
                }
            }
            #expect(await Wait.eventually(.seconds(30)) { jobs.withLock { $0.begun == 4 } })
            #expect(queue.threads == 4)
            jobs.update { $0.mayEnd = true }
            #expect(await Wait.eventually(.seconds(30)) { jobs.withLock { $0.ended == 10 } && queue.threads == 1 })
        }
    }

    @Test func aStalledJobDelaysNoOther() async throws {
        let (queue, isOver) = (try WorkQueue("test", threads: 2), Monitor(false))
        defer { isOver.update { $0 = true } }
        queue.post { _ = isOver.wait { $0 ? true : nil } }
        #expect(await queue.run { 7 } == 7)
    }

    @Test func oneThreadRunsJobsInOrder() async throws {
        let queue = try WorkQueue("test", threads: 1)
        let order = Monitor<[Int]>([])
        for number in 0..<100 { queue.post { order.withLock { $0.append(number) } } }
        #expect(await queue.run { order.withLock { $0 } } == Array(0..<100))
    }

    @Test func afterStopTheCallerRunsItsJob() async throws {
        let queue = try WorkQueue("test", threads: 2)
        queue.stop()
        #expect(await Wait.eventually(.seconds(30)) { queue.threads == 0 })
        #expect(await queue.run { 7 } == 7)
    }
}
