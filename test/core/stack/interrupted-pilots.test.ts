// Boxes crash, reboot, are drained, drop out and join, and the leader changes, in the middle of each step
// of a pilot with a database and a migration. test/sim/fleet-pilot-checkers.ts lists the properties.
//
//   SEEDS=200 node test/core/stack/interrupted-pilots.test.ts     tries more stories

import t from 'tap'
import { boxFaults, PilotStory, runPilots } from '../../sim/fleet-pilots.ts'
import { seeds } from '../../support/seeds.ts'

t.test('every box runs only its own version, whatever interrupts a step', async (t) => {
  for (const seed of seeds(Number(process.env['SEEDS'] ?? 3))) {
    t.doesNotThrow(() => {
      const story = new PilotStory(seed).take('deploy').calmDown()
      for (const step of ['pilot', 'rollback', 'pilot', 'pilot', 'promote'] as const) {
        story.take(step)
        const first = story.dice.whole(0, boxFaults.length)
        for (const fault of [...boxFaults.slice(first), ...boxFaults.slice(0, first)])
          story.wait(story.dice.whole(0, 4_000)).inject(fault)
        if (story.dice.chance(0.5)) story.recover()
        story.calmDown()
      }
      story.recover().calmDown()
    }, `SEED=${seed}`)
  }
})

t.test('the checker notices a box that escapes its hold', async (t) => {
  const story = new PilotStory(1).take('deploy').calmDown().take('pilot')
  story.shops.label('d', { ring: 'pilot' })
  t.throws(() => story.calmDown(), /hold.*d starts/)
})

t.test('the download of an offline box does not keep a broken pilot from failing', async (t) => {
  for (const seed of [80_000, 80_006]) t.equal(runPilots(seed).failure, undefined, `seed ${seed}`)
})

t.test('a box that went offline during its trial does not hold up a rollback', async (t) => {
  for (const seed of [70_084, 70_090]) t.equal(runPilots(seed).failure, undefined, `seed ${seed}`)
})
