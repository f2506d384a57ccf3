// Tests what `status` says about a new task of a stack that fits on no node.

import t from 'tap'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { everywhere } from './support/fleet.ts'
import { Shops } from './support/shops.ts'

function web(version: number, memoryGiB: number) {
  const entry = everywhere(`good:0_${version}`)
  const resources = { reservations: { memoryBytes: memoryGiB * 2 ** 30 } }
  return { web: { ...entry, task: { ...entry.task, resources } } }
}

function pendingIn({ cluster: { view, nowMs } }: Shops) {
  return conditionsOf(view, { nowMs }).conditions.find(({ kind }) => kind === 'task-waits')
}

t.test('the advice for a global service names the Compose file, and no further node', async (t) => {
  const pending = pendingIn(new Shops('a').settle(web(1, 900)))
  t.match(
    pending?.message,
    /Reduce the reservation in the Compose file or make room on that node\.?$/,
  )
  t.equal(pending?.help, undefined)
})

t.test('a node that still serves the old version does not look down', async (t) => {
  const site = new Shops('a').settle(web(1, 1))
  site.deploy(web(2, 900))
  t.equal(pendingIn(site.run(10))?.help, 'The old version keeps running.')
})
