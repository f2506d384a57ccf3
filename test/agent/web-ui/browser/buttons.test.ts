// Tests which commands the buttons of the screens lead to.

import t from 'tap'
import { undoOf } from '../../../../agent/web-ui/browser/actions.ts'
import { parsePlace } from '../../../../agent/web-ui/browser/place.ts'
import { problemList } from '../../../../agent/web-ui/browser/problem-list.ts'
import { wordsOf } from '../../../../agent/web-ui/browser/protocol.ts'
import { serviceScreen } from '../../../../agent/web-ui/browser/service-screen.ts'
import { stackScreen } from '../../../../agent/web-ui/browser/stack-screen.ts'
import { statusesOf } from '../../../../agent/web-ui/browser/status.ts'
import { initialStreamState } from '../../../../agent/web-ui/browser/stream-state.ts'
import { type Content, flatten } from '../../../../agent/web-ui/browser/tree.ts'
import type { Local, View } from '../../../../agent/web-ui/browser/view.ts'
import { overviewFor, type Plan } from './overviews.ts'

function viewOf(plan: Plan, local: Local = {}, set: View['set'] = () => undefined): View {
  const overview = overviewFor(plan)
  const [statuses, clock] = [statusesOf(overview), { nowMs: 0, utcOffsetMs: 0 }]
  const place = parsePlace('')
  return {
    place,
    known: initialStreamState,
    overview,
    statuses,
    clock,
    local,
    set,
    run: () => undefined,
  }
}

/** Clicks every button, and returns the commands that are previewed, apart from scaling. */
function commandsOf(screen: (view: View) => Content, plan: Plan, local: Local = {}): string[] {
  const commands: string[] = []
  const set = ({ panel }: Local): void => {
    if (panel && panel.action.type !== 'scale') commands.push(wordsOf(panel.action).join(' '))
  }
  const click = (content: Content): void => {
    for (const tree of flatten(content).filter((each) => typeof each !== 'string')) {
      const { onclick, 'aria-expanded': isAction } = tree.props
      if (isAction && typeof onclick === 'function') onclick(undefined as never)
      click(tree.children)
    }
  }
  click(screen(viewOf(plan, local, set)))
  return commands
}

t.test(
  "the buttons of a stack's service lead to the stack, and never to a failed version",
  async (t) => {
    const screen = (view: View) =>
      [...view.statuses.services.values()].map((each) => serviceScreen(view, each))
    const of = (service: Plan['service']) =>
      commandsOf(screen, { service: { PreviousImage: 'web:1', ...service } })
    t.strictSame(of({}), ['service update --force web', 'service rollback web'])
    t.strictSame(of({ Rollback: 'none' }), ['service update --force web'])
    t.strictSame(of({ Stack: 'shop', Rollback: 'stack' }), [
      'stack restart -p shop web',
      'stack rollback shop',
    ])
  },
)

t.test('the problem of a failed deployment has the button for its rollback', async (t) => {
  const plan = { service: { Stack: 'shop' }, conditions: [{ ServiceID: 'id-web' }] }
  const StackNotes = [{ Stack: 'shop', Text: 'Revision 2 has failed.', RollbackStack: 'shop' }]
  t.strictSame(commandsOf(problemList, { ...plan, cluster: { StackNotes } }), [
    'stack rollback shop',
  ])
  t.strictSame(commandsOf(problemList, plan), [])
})

const stack = { name: 'shop', rules: 'compose', services: ['web'] } as const
const ofStack = (view: View): Content => stackScreen(view, 'shop')

t.test('neither a button nor Undo restores a failed revision', async (t) => {
  const revisions = ['good', 'failed', 'failed'].map((state, at) => ({
    number: at + 1,
    atMs: 0,
    state,
    isCurrent: at === 2,
    author: '',
    origin: '',
    failure: '',
    obstacle: '',
    warnings: [],
  }))
  const local = { stacks: { value: [stack] }, revisions: { value: { revisions } } }
  t.strictSame(
    commandsOf(ofStack, {}, local).filter((each) => each.includes('rollback')),
    ['stack rollback shop 1'],
  )
  t.equal(
    undoOf({ type: 'rollback-stack', stack: 'shop', revision: 1 }, viewOf({}, local)),
    undefined,
  )
})

t.test('a running stack can be stopped, and a stopped stack can be started', async (t) => {
  t.strictSame(commandsOf(ofStack, {}, { stacks: { value: [stack] } }), ['stack stop -p shop'])
  const stopped = { stacks: { value: [{ ...stack, hasStopped: true as const }] } }
  t.strictSame(commandsOf(ofStack, { tasks: [] }, stopped), ['stack start -p shop'])
})
