// Checks that advice about data is a short list, with the choices that lose data at its end.

import t from 'tap'
import { formatStatus } from '../../../../agent/cli/status/report.ts'
import { encodeText } from '../../../../core/base/text.ts'
import { checkData, reportOf } from '../../../../core/object/volume/data-record.ts'
import { dataLosses } from '../../../../core/object/volume/data-report.ts'
import { conditionsOf } from '../../../../core/status/conditions.ts'
import { conditionRow } from '../../../../core/status/overview-rows.ts'
import {
  cluster,
  downFor,
  manager,
  minutesAgo,
  type NodePlan,
  nowMs,
  service,
  task,
  viewOf,
  worker,
} from '../objects.ts'

const wordsMax = 40

function isLong(line: string): boolean {
  return line.trim().split(' ').length > wordsMax || line.split('"agent ').length > 2
}

/** Returns the output of `agent status` while db.1 waits for n2. Its volume has a copy and a backup. */
function statusWith(
  n2: NodePlan,
  n3: NodePlan = {},
  copy: object = { cutAtMs: minutesAgo(1) },
  names = ['data'],
): readonly string[] {
  const meta = { version: 1, createdAtMs: minutesAgo(900), updatedAtMs: minutesAgo(1) }
  const mounts = names.map((source) => ({ type: 'volume', source, target: `/${source}` }))
  const plain = service('db', { container: { image: 'db:1', mounts } })
  const db = { ...plain, spec: { ...plain.spec, labels: { 'skep.backup.schedule': '0 3 * * *' } } }
  const places = [{ nodeId: 'n2', slots: ['db.1'], isMade: true }]
  const copies = [{ nodeId: 'n3', ...copy }]
  const backups = [{ name: 'data', sinceMs: 0, backup: { succeededAtMs: minutesAgo(10) } }]
  const group = { names, primaryId: 'n2', epoch: 1, copies, backups, setAside: [] }
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1')
  const waiting = task(db, {
    state: 'pending',
    error: 'waits for n2 (down), which has volume data',
  })
  const view = viewOf([
    ...[cluster({ stateLevel: 4 }), manager('n1'), worker('n2', n2), worker('n3', n3), db],
    n2.data === undefined ? waiting : task(db, {}, { nodeId: 'n2' }),
    ...names.map((name) => ({ kind: 'volume', id: name, name, places, ...meta })),
    { kind: 'volume-group', id: 'g', ...group, ...meta },
    { kind: 'secret', id: 's', spec: { name: 'backup', labels: {}, data }, ...meta },
  ])
  const { conditions, notes = [] } = conditionsOf(view, { nowMs })
  const Cluster = { Name: 'n1', Notes: notes.map(({ text }) => text) }
  const overview = {
    Cluster,
    Conditions: conditions.map(conditionRow),
    MoreConditions: 0,
    Transitions: [],
    Nodes: [],
  }
  return formatStatus(overview, { env: {}, stdout: {} }).toString().split('\n')
}

const lost = (loss: string): NodePlan => ({ data: [{ name: 'data', loss }] })
const commandsOf = (lines: readonly string[]): string =>
  lines.flatMap((line) => /"agent volume (\w+)/.exec(line)?.[1] ?? []).join(' ')

t.test('each choice has its own short line, and no safe choice follows a lossy one', async (t) => {
  const setAside = { from: 'data', cause: 'restored', weightBytes: 1 }
  for (const n2 of [...dataLosses.map(lost), downFor(2), { data: [{ name: 'old', setAside }] }]) {
    for (const n3 of [{}, downFor(2)]) {
      const lines = statusWith(n2, n3)
      const choices = lines.filter((line) => /^ +- /.test(line))
      const order = choices.map((line) => (/WITHOUT|DELETE/.test(line) ? 'lossy' : 'safe'))
      t.strictSame(lines.filter(isLong), [])
      t.match(`${order.join(' ')} `, /^(safe ){1,2}(lossy ){1,3}$/)
    }
  }
})

t.test(
  'accepting moved files comes before the lossy choices, and is not called a loss',
  async (t) => {
    const mark = { directoryId: '2-1', fileSystem: 'ext4', mountPoint: '/old' }
    for (const mountPoint of ['/', '/new/disk']) {
      const seen = {
        type: 'seen',
        path: '/new/disk/data',
        hasFiles: true,
        mark: { ...mark, directoryId: '3-2', mountPoint },
      }
      const record = checkData({ mark, hadFiles: true, protection: 'copies' }, seen, false)
      const lines = statusWith({ data: [reportOf('data', record)] })
      t.equal(commandsOf(lines), 'accept mv restore')
      t.notMatch(lines.join(), /EXISTING DATA|\blost\b/)
    }
  },
)

t.test('a copy on a node that is down is offered before any lossy choice', async (t) => {
  t.match(statusWith(downFor(2), downFor(2)).join(), /bring back n3, which has a copy.*WITHOUT/)
})

t.test('the offer of a copy says exactly what the copy lacks', async (t) => {
  const cutAtMs = minutesAgo(2)
  const partial = statusWith(downFor(2), {}, { cuts: [{ name: 'data', cutAtMs }] }, [
    'added',
    'data',
  ])
  t.match(partial.join(), /WITHOUT THE DATA of its volume added, .*mv --force data n3/)
  const final = statusWith(downFor(2), {}, { cutAtMs, finalAtMs: cutAtMs }).join()
  t.match(final, 'which has the last changes')
  t.notMatch(final, 'WITHOUT')
})

t.test('set-aside data is offered for its volume only on the same node', async (t) => {
  const kept = {
    data: [{ name: 'old', setAside: { from: 'data', cause: 'shrunk', weightBytes: 1 } }],
  }
  t.match(statusWith(kept).join(), '--from old data')
  t.match(statusWith({}, kept).join(), '--from old NEW_VOLUME')
})

t.test('a backup comes before a much older copy', async (t) => {
  t.equal(commandsOf(statusWith(lost('missing'))), 'mv restore accept')
  t.equal(
    commandsOf(statusWith(lost('missing'), {}, { cutAtMs: minutesAgo(600) })),
    'restore mv accept',
  )
})
