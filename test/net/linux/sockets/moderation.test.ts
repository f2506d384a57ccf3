// Tests the moderation of wake-ups with simulated clients in virtual time.

import t from 'tap'
import { Moderation, pauseUsMax } from '../../../../net/linux/sockets/moderation.ts'

interface Traffic {
  /** The number of descriptors, which produce events in rotation. */
  readonly sources: number
  /** The time between two events when there are no pauses. */
  readonly gapUs: number
  /** The maximum number of events during one pause, for clients that wait for their responses. */
  readonly atOnce?: number
}

const events = 200_000

/**
 * Simulates traffic. Returns the wake-ups per event, the slowdown caused by pauses, and the longest
 * pause.
 */
function play(
  { sources, gapUs, atOnce = Infinity }: Traffic,
  moderation = new Moderation(() => true),
) {
  let [wakeUps, pauseUs, longestUs] = [0, 0, 0]
  const beganUs = clock.us
  for (let served = 0; served < events; wakeUps++) {
    const count = Math.min(atOnce, Math.max(1, Math.floor(pauseUs / gapUs)))
    clock.us += Math.max(pauseUs, gapUs)
    for (let at = 0; at < count; at++) moderation.note(served++ % sources)
    pauseUs = moderation.pauseAfterTurn(clock.us / 1_000)
    longestUs = Math.max(longestUs, pauseUs)
  }
  return { wakeUps: wakeUps / events, slower: (clock.us - beganUs) / events / gapUs, longestUs }
}

const clock = { us: 1e6 }
const many: Traffic = { sources: 100, gapUs: 20 }

t.test('many busy clients are served a dozen at a time', async (t) => {
  const { wakeUps, slower } = play(many)
  t.ok(wakeUps < 0.11, `${wakeUps} wake-ups for each event`)
  t.ok(slower < 1.01)
})

t.test('there are no pauses while CPU time is plentiful', async (t) => {
  t.equal(play(many, new Moderation(() => false)).longestUs, 0)
})

t.test('a pause never exceeds its limit', async (t) => {
  t.equal(play({ sources: 100, gapUs: 90 }).longestUs, pauseUsMax)
})

for (const { name, traffic } of [
  { name: 'one client, however fast,', traffic: { sources: 2, gapUs: 5 } },
  { name: 'a small group of clients', traffic: { sources: 10, gapUs: 5 } },
  { name: 'a large group of mostly idle clients', traffic: { sources: 1_000, gapUs: 150 } },
]) {
  t.test(`${name} never waits`, async (t) => {
    t.equal(play(traffic).longestUs, 0)
  })
}

for (const atOnce of [1, 4]) {
  t.test(
    `a connection pool with ${atOnce} concurrent requests is barely slowed down`,
    async (t) => {
      const { slower } = play({ ...many, atOnce })
      t.ok(slower < 1.08, `${slower} times as long`)
    },
  )
}

t.test('a single client is not delayed after a busy period has ended', async (t) => {
  const moderation = new Moderation(() => true)
  play(many, moderation)
  clock.us += 1e6
  t.equal(play({ sources: 2, gapUs: 50 }, moderation).longestUs, 0)
})

t.test('idle time between bursts is not mistaken for a slowdown from pausing', async (t) => {
  const moderation = new Moderation(() => true)
  const isPaused = Array.from({ length: 20 }, () => {
    let pauseUs = 0
    clock.us += 1e6
    for (let event = 0; event < 600; event++) {
      clock.us += many.gapUs
      moderation.note(event % many.sources)
      pauseUs = moderation.pauseAfterTurn(clock.us / 1_000)
    }
    return pauseUs > 0
  })
  t.notOk(isPaused.includes(false))
})

t.test('a thread that finds many events in each turn does not pause', async (t) => {
  const moderation = new Moderation(() => true)
  let longestUs = 0
  for (let event = 1; event <= 10_000; event++) {
    clock.us += many.gapUs
    moderation.note(event % many.sources)
    if (event % 20 !== 0) continue
    longestUs = Math.max(longestUs, moderation.pauseAfterTurn(clock.us / 1_000))
  }
  t.equal(longestUs, 0)
})
