// Completes the minute of simulation that sim.test.ts begins, with other seeds.

import t from 'tap'
import { simulateFreshSeeds } from './fresh-seeds.ts'

t.setTimeout(0) // The runner limits the time of the file.

t.test('more clusters under faults are safe, converge and serve', async (t) =>
  simulateFreshSeeds(t, 50),
)
