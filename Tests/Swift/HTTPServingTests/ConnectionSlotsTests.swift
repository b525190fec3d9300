import HTTPServing
import Testing

@Suite struct ConnectionSlotsTests {
    @Test func aNewcomerGetsThePlaceThatWasUnusedLongest() {
        var slots = ConnectionSlots<Int>(limit: 3)
        for id in 1...3 { #expect(slots.enter(id, from: "a\(id)") == .free) }
        slots.note(1, isWaiting: false)
        slots.note(1, isWaiting: true)
        #expect(slots.enter(4, from: "a4") == .insteadOf(2))
        #expect(slots.count == 3)
    }

    @Test func whatIsBeingAnsweredKeepsItsPlace() {
        var slots = ConnectionSlots<Int>(limit: 2)
        for id in 1...2 {
            #expect(slots.enter(id, from: "a") == .free)
            slots.note(id, isWaiting: false)
        }
        #expect(slots.enter(3, from: "b") == .full)
        slots.note(2, isWaiting: true)
        #expect(slots.enter(3, from: "b") == .insteadOf(2))
    }

    @Test func anAddressWithManyConnectionsLosesItsOwn() {
        var slots = ConnectionSlots<Int>(limit: 64)
        // The probe's is the oldest of all.
        #expect(slots.enter(0, from: "kubelet") == .free)
        for id in 1...63 { #expect(slots.enter(id, from: "flood") == .free) }
        for id in 64...1000 {
            let entry = slots.enter(id, from: "flood")
            #expect(entry == .insteadOf(id - 63))
        }
        #expect(slots.enter(2000, from: "kubelet") == .insteadOf(938))
        slots.leave(0)
        slots.leave(0)
        #expect(slots.count == 63)
    }

    @Test func placesAreTakenAwayInTheSameOrderAndNoBusyOne() {
        var slots = ConnectionSlots<Int>(limit: 8)
        for id in 1...4 { _ = slots.enter(id, from: id == 4 ? "one" : "many") }
        slots.note(1, isWaiting: false)
        #expect(slots.shed(8) == [2, 3, 4])
        #expect(slots.count == 1)
    }

    @Test func whoHasNoPlaceIsPassedOver() {
        var slots = ConnectionSlots<Int>(limit: 0)
        #expect(slots.enter(1, from: "a") == .full)
        slots.note(1, isWaiting: true)
        slots.leave(1)
        #expect(slots.count == 0 && slots.shed(1).isEmpty)
    }

    @Test func aStalledAddressLeavesHalfOfTheSlotsAndTakesNoneOfAnother() {
        var slots = ConnectionSlots<Int>(limit: 4, isPerAddress: true)
        for id in 1...4 {
            #expect(slots.enter(id, from: "stalled") == .free)
            slots.note(id, isWaiting: false)
        }
        #expect(slots.enter(5, from: "stalled") == .full)
        #expect(slots.enter(6, from: "small") == .free)
        #expect(slots.enter(7, from: "stalled") == .full)
        slots.note(1, isWaiting: true)
        #expect(slots.enter(7, from: "stalled") == .insteadOf(1))
    }
}
