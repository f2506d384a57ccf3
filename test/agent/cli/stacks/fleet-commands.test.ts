// Runs the commands for pilots and rollbacks against the API of a fleet in virtual time.

import t from 'tap'
import { by, socket } from '../../../core/command/access/support.ts'
import { everywhere } from '../../../core/stack/support/fleet.ts'
import { only, Shops, shop } from '../../../core/stack/support/shops.ts'
import { learnLevel, startCluster } from '../../api/api.ts'
import { run } from '../support/memory-io.ts'

const api = await startCluster()
t.teardown(api.close)
await learnLevel(api, 5)

function cli(fleet: Shops, command: string, files = {}) {
  api.backend.read = async () => fleet.cluster.view
  api.backend.submit = async (each) =>
    fleet.cluster.submit(each.type.startsWith('stack.') ? by(socket, each) : each)
  const words = ['-H', `unix://${api.socket}`, 'stack', ...command.split(' ')]
  return run(words, { files, onSleep: async () => void fleet.run(5) })
}

t.test('promote --wait waits, and the history shows how each pilot has ended', async (t) => {
  const fleet = new Shops().settle(shop(1)).settle(shop(2), { only })
  fleet.rollBack()
  fleet.run(30).settle(shop(3), { only })
  t.has(await cli(fleet, 'promote --wait shop'), { exitCode: 0, err: '' })
  t.equal(fleet.versions(), '3 3 3')
  const { out } = await cli(fleet.settle(shop(3)), 'history --format {{.Status}} shop')
  t.equal(out, 'good\nwithdrawn\ngood (current, promoted)\n')
})

for (const [boxes, exitCode] of [
  ['b', 0],
  ['abc', 1],
]) {
  t.test(`a rollback that fails on ${boxes} exits with status ${exitCode}`, async (t) => {
    const fleet = new Shops().settle(shop(1)).settle(shop(2))
    for (const box of boxes) fleet.fail(`${box} web 1`).fail(`${box} web 2`).kill(box, 'web')
    t.match(await cli(fleet.run(60), 'rollback --wait shop'), { exitCode, err: /non-zero exit/ })
  })
}

for (const [drained, down, err] of [
  ['ab', '', /^(?!.*WARNING)/s],
  ['a', 'b', /WARNING: shop: 1 of 3 nodes is down\./],
  ['abc', '', /WARNING: shop: no node is available \(3 inactive\), so the change is unproven/],
  ['ab', 'c', /WARNING: shop: no node is available \(2 inactive, 1 down\)/],
] as const) {
  t.test(`a wait with "${drained}" drained and "${down}" down`, async (t) => {
    const fleet = new Shops().settle(shop(1)).settle(shop(2))
    for (const box of drained) fleet.set(box, 'drain')
    for (const box of down) fleet.cut(box)
    t.match(await cli(fleet.run(120), 'rollback --wait shop'), { exitCode: 0, err })
  })
}

t.test('a promotion says that it stops the migrations of the other boxes', async (t) => {
  const fleet = new Shops().settle(shop(1)).fail('b job 2', 'good:0').settle(shop(2))
  const running = () => fleet.actual('job').join()
  t.same(fleet.deploy(shop(3), { only }), [], 'the pilot does not reach that box')
  fleet.run(30)
  t.match(await cli(fleet, 'promote --dry-run shop'), {
    out: /^Would promote revision 3/,
    err: /^WARNING: Job shop_job is still run/,
  })
  fleet.run(30)
  t.match(running(), /_2/)
  t.match(await cli(fleet, 'promote --wait shop'), { err: /^WARNING: Job shop_job is still run/ })
  t.notMatch(running(), /_2/)
})

t.test('an error of --only does not blame the Compose file', async (t) => {
  const files = { 'compose.yaml': 'services: {web: {image: a}}' }
  const command = 'deploy --resolve-image never --only ring=pilot shop'
  t.match(await cli(new Shops(), command, files), { exitCode: 1, err: /^invalid --only/m })
})

t.test(
  'the wait for an ordinary global service counts the paused nodes that are behind',
  async (t) => {
    const files = (version) => ({ web: everywhere(`good:0_${version}`) })
    const fleet = new Shops().settle(files(1)).set('b', 'pause').settle(files(2)).set('c', 'pause')
    t.match(await cli(fleet, 'rollback --wait shop'), {
      exitCode: 0,
      err: /^WARNING: shop_web: an earlier version stays on 1 paused node\.\n$/,
    })
  },
)
