// Runs random scenarios for a few seconds, with the same seeds each time. The scenarios cover the
// availability of one service (stories.ts, staying-up.ts) and dependencies between services
// (order-story.ts). SEED=n runs only that scenario. test/soak/stories.soak.ts runs longer and uses
// new seeds.

import t from 'tap'
import { runOrderScenario } from './support/order-story.ts'
import { runServiceScenario } from './support/stories.ts'

const only = process.env['SEED']
const first = Number(only ?? 90_100)
const testMs = 4_000

const stories = [
  {
    name: 'a service stays as available as possible in random scenarios',
    tell: runServiceScenario,
  },
  {
    name: 'the services of a stack start in dependency order in random scenarios',
    tell: runOrderScenario,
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
