// Tests the jobs on the backups of one box of a fleet.

import t from 'tap'
import { planJob } from '../../../../agent/api/skep/backup-plan.ts'
import { runOnNode } from '../../../../agent/api/skep/volume-backups.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { Shops } from '../../../core/machine/support/shops.ts'
import { twoNodes } from '../../../support/mux-pair.ts'

const shops = new Shops(['a', 'b', 'c', 'd', 'e'])
shops.lose('a')

function plan(type: string, query = '') {
  const api = { backend: { state: () => ({ nodeId: 'n1' }) } }
  return planJob({ api, params: ['data'], query: new URLSearchParams(query) }, shops.view, type)
}

t.test('a job without a node counts the absent boxes', async (t) => {
  t.throws(() => plan('backup'), /a, b, c and 2 others; 1 absent/)
})

t.test('a job that needs an absent box names its replacement', async (t) => {
  t.throws(() => plan('restore', 'node=a'), /agent node replace a NEW/)
})

t.test('a job whose box drops out names that box', async (t) => {
  const backend = {
    state: () => ({ nodeId: 'n1' }),
    stale: () => shops,
    runBackupRequest: () => Promise.reject(new CodedError('unavailable', 'no response')),
  }
  await t.rejects(runOnNode({ api: { backend } }, 'a'), { message: /^node a became unreachable/ })
  await t.rejects(runOnNode({ api: { backend } }, 'b'), { message: /^no response$/ })
})

t.test('a job whose connection breaks names a remedy, although its box is ready', async (t) => {
  const mux = await twoNodes(t, (incoming) => {
    if (incoming.kind === 'refused') incoming.reset(new CodedError('unavailable', 'no target'))
    else mux.destroy(new CodedError('unavailable', 'the connection was lost'))
  })
  const run = (kind: string) => {
    const runBackupRequest = async () => (await mux.openStream(kind, {})).read()
    const backend = { state: () => ({ nodeId: 'n1' }), stale: () => shops, runBackupRequest }
    return runOnNode({ api: { backend } }, 'b')
  }
  await t.rejects(run('refused'), { message: /^no target$/ })
  await t.rejects(run('broken'), { message: /^node b became unreachable .* try again/ })
})

t.test("a box's backups are found after the box or its service was removed", async (t) => {
  shops.submit({ type: 'node.remove', id: 'a', force: false })
  t.has(plan('list', 'node=a'), { nodeId: 'n1', request: { backups: [{ repository: 'data@a' }] } })
  shops.submit({ type: 'service.remove', id: shops.view.named('service', 'db').id })
  shops.advance(5_000)
  t.has(plan('list', 'node=b'), { nodeId: 'b', request: { backups: [{ repository: 'data@b' }] } })
})
