// Random stories of a service (stories.ts) by the rules of staying up (staying-up.ts), and of services that wait for
// each other (order-story.ts), for some seconds and with the same seeds each time. SEED=n tells that one alone;
// test/soak/stories.soak.ts goes on for longer, with fresh ones.

import t from 'tap'
import { tellOrderStory } from './support/order-story.ts'
import { tellStory } from './support/stories.ts'

const only = process.env['SEED']
const first = Number(only ?? 90_100)
const testMs = 4_000

const stories = [
  {
    name: 'whatever happens to a service, it stays up as far as it can',
    tell: tellStory,
  },
  {
    name: 'whatever happens to a stack, its services start in their order',
    tell: tellOrderStory,
  },
]
for (const { name, tell } of stories) {
  t.test(name, async (t) => {
    const until = performance.now() + (only === undefined ? testMs : 0)
    let seed = first
    do {
      const fault = tell(seed)
      if (fault !== undefined) {
        const again = `SEED=${seed} make test FILES=test/core/machine/stories.test.ts`
        t.fail(`${fault}\nrepeat: ${again}`)
        return
      }
      seed++
    } while (performance.now() < until)
    t.pass(`seeds ${first} to ${seed - 1}`)
  })
}
