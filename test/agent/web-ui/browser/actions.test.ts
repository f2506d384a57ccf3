// Tests which actions and data each role gets, and how an action is undone.

import t from 'tap'
import { mayRun, undoOf } from '../../../../agent/web-ui/browser/actions.ts'
import { parsePlace } from '../../../../agent/web-ui/browser/place.ts'
import { type Action, type User, wordsOf } from '../../../../agent/web-ui/browser/protocol.ts'
import { detailsFor } from '../../../../agent/web-ui/browser/screen-data.ts'
import { statusesOf } from '../../../../agent/web-ui/browser/status.ts'
import { initialStreamState } from '../../../../agent/web-ui/browser/stream-state.ts'
import type { Local } from '../../../../agent/web-ui/browser/view.ts'
import { overviewFor, type Plan } from './overviews.ts'

function viewOf(Role: User['Role'], plan: Plan & { hash?: string; local?: Local } = {}) {
  const overview = overviewFor(plan)
  const hello = { type: 'hello', machine: '', canRun: true, user: { Role } } as const
  const known = { ...initialStreamState, hello }
  const place = parsePlace(plan.hash ?? '')
  return { known, overview, statuses: statusesOf(overview), place, local: plan.local ?? {} }
}

t.test('each role gets only its own actions, and a worker offers none', async (t) => {
  const types = [
    'scale',
    'restart',
    'rollback',
    'rollback-stack',
    'promote',
    'drain',
    'backup',
  ] as const
  const allowed = (role: User['Role'], plan?: Plan) =>
    types.filter((type) => mayRun(viewOf(role, plan), type))
  t.strictSame(allowed('read'), [])
  t.strictSame(allowed('deploy'), types.slice(0, 5))
  t.strictSame(allowed('admin'), types)
  t.strictSame(allowed('admin', { cluster: { Scope: 'node' } }), [])
})

t.test('only an administrator asks for the backups of a volume', async (t) => {
  const volume = { name: 'data', driver: 'local', state: 'used', tasks: [] }
  const volumes = ['n1', 'n2'].map((node) => ({ ...volume, node, nodeId: `id-${node}` }))
  const local = { volumes: { value: { volumes, missed: [] } }, nodeId: 'id-n2' }
  const backups = (role: User['Role']) =>
    detailsFor(viewOf(role, { hash: '#/volume/data', local })).find(
      ({ name }) => name === 'backups',
    )
  t.strictSame(backups('admin')?.query, { volume: 'data', node: 'n2' })
  t.strictSame([backups('read'), backups('deploy')], [undefined, undefined])
})

t.test('a crash gets the lines of the failed task, and a pending task gets none', async (t) => {
  const queries = (Kind: 'task-fails' | 'task-waits' | 'host') =>
    detailsFor(viewOf('read', { conditions: [{ Kind, ServiceID: 'id-web' }] })).map(
      ({ query }) => query,
    )
  t.strictSame(queries('task-fails'), [{ services: 'web', crashed: 'web' }])
  t.strictSame(queries('host'), [{ services: 'web', crashed: '' }])
  t.strictSame(queries('task-waits'), [])
})

t.test('an undo restores the present state', async (t) => {
  const undo = (action: Action, plan?: Plan) => {
    const found = undoOf(action, viewOf('admin', plan))
    return found && wordsOf(found).join(' ')
  }
  const drain = { type: 'drain', node: 'n1' } as const
  t.equal(undo({ type: 'scale', service: 'web', replicas: 4 }), 'service scale web=2')
  t.equal(undo({ type: 'restart', service: 'web' }), undefined)
  t.equal(undo(drain), 'node update --availability active n1')
  t.equal(undo(drain, { nodes: [{ Availability: 'pause' }] }), undefined)
})
