import Testing

@testable import Fetching

@Suite(.timeLimit(.minutes(1))) struct InstallmentsTests {
    @Test func aPaidRangeHasNone() { #expect(Installments(bytes: 1000, unpaid: 0) == nil) }

    @Test func chargesFollowTheReceivedBytes() async throws {
        var installments = try #require(Installments(bytes: 2000, unpaid: 1200))
        var charges: [Int] = []
        func advance(_ seconds: Int) {
            installments.advance(now: .seconds(seconds)) { bytes in
                charges.append(bytes)
                return (0, .seconds(1))
            }
        }
        advance(0)
        #expect(charges.isEmpty)
        await installments.allowance.spend(800)
        advance(0)
        advance(1)
        advance(2)
        #expect(charges == [100], "a stalled source is charged only the reserve")

        let spending = Task { [allowance = installments.allowance] in await allowance.spend(1200) }
        while charges.count < 2 {
            advance(3)
            await Task.yield()
        }
        advance(4)
        await spending.value
        advance(5)
        #expect(charges == [100, 1100])
    }

    @Test func aPostponedChargeIsRepeatedWhenDue() async throws {
        var installments = try #require(Installments(bytes: 2000, unpaid: 1200))
        await installments.allowance.spend(800)
        installments.advance(now: .zero) { ($0, .seconds(2)) }
        #expect(installments.due == .seconds(2))
        var charged = 0
        for second in 1...2 {
            installments.advance(now: .seconds(second)) { bytes in
                charged += bytes
                return (0, .zero)
            }
            #expect(charged == (second == 1 ? 0 : 100))
        }
    }

    @Test func cancellationEndsTheWait() async throws {
        let allowance = try #require(Installments(bytes: 2000, unpaid: 1200)).allowance
        let spending = Task { await allowance.spend(2000) }
        spending.cancel()
        await spending.value
    }
}
