// Renders the problems of a screen. Each entry shows the cause, its consequences, the last log lines of
// the affected service, the suggested fix, and links to the screens that help with the repair.

import { splitChoices } from '../../../core/status/choices.ts'
import type { ConditionRow, ConsequenceRow } from '../../../core/status/overview.ts'
import { formatAge } from '../../../core/status/wording.ts'
import { actionButton } from './action-panel.ts'
import { copyableCommand } from './copy.ts'
import { lastLines } from './logs-screen.ts'
import { boxOf, mark } from './marks.ts'
import { adviceLines, sentence } from './parts.ts'
import { formatPlace, parsePlace } from './place.ts'
import { loggedServiceOf, problemsAt } from './screen-data.ts'
import { shortList } from './short-list.ts'
import { hrefOf } from './status.ts'
import { type Content, h, type Tree } from './tree.ts'
import type { View } from './view.ts'

export function problemSection(view: View): Content {
  const list = problemList(view)
  return list && h('section', { key: 'wrong' }, list)
}

export function problemList(view: View): Content {
  const problems = problemsAt(view)
  const here = formatPlace(view.place)
  const linkOf = (part: ConsequenceRow): string | undefined => {
    const href = hrefOf(view.statuses, part)
    return href === here || href === '#/' ? undefined : href
  }
  const said = (part: ConsequenceRow): Content => [
    sentence(part.Subject, part.Lines?.[0] ?? part.Message, linkOf(part)),
    adviceLines(part.Lines?.slice(1) ?? []),
  ]
  const logged = problems.map((each) => loggedServiceOf(view, each))
  const item = (condition: ConditionRow): Tree => {
    const index = problems.indexOf(condition)
    const { ID, Urgent, SinceMs, Follows, Help, Command } = condition
    const [tone, service, href] = [
      Urgent ? 'bad' : 'warn',
      logged[index],
      linkOf(condition),
    ] as const
    // The link to the log replaces a command that would only show the log.
    const isLogCommand = service !== undefined && Command?.startsWith('agent service logs ')
    const command = isLogCommand && !Help?.endsWith(':') ? undefined : Command
    const stack = stackToRollBack(view, condition)
    // The problem of one node in a fleet must not show the lines of another node.
    const node = view.statuses.nodes.get(condition.NodeID ?? '')
    const box = node?.row.Fleets && node
    const links = [
      stack &&
        ['cluster', 'stack', 'service'].includes(view.place.type) &&
        actionButton(view, 'Roll back stack', { type: 'rollback-stack', stack }),
      stack && view.place.type !== 'stack' && revisionsLink(stack),
      href && h('a', { href }, linkText(href)),
      service &&
        h(
          'a',
          { href: formatPlace({ type: 'logs', name: service, only: box?.reference }) },
          `Logs of ${service}`,
        ),
    ].filter(Boolean)
    return h(
      'li',
      { key: ID, class: boxOf(tone) },
      h(
        'div',
        { class: 'say' },
        mark(tone),
        h('span', {}, said(condition)),
        h('time', {}, formatAge(view.clock.nowMs - SinceMs)),
      ),
      Follows.length > 0 &&
        h(
          'ul',
          { key: 'then', class: 'then' },
          Follows.map((each) => h('li', {}, said(each))),
        ),
      service &&
        (box !== undefined || logged.indexOf(service) === index) &&
        lastLines(view, service, box?.row.Name),
      (Help ?? command) &&
        h(
          'div',
          { key: 'help', class: 'help' },
          Help && adviceLines(splitChoices(Help)),
          command && copyableCommand(view, command),
        ),
      links.length > 0 && h('div', { key: 'links', class: 'actions' }, links),
    )
  }
  const textOf = (each: ConditionRow): string =>
    [each, ...each.Follows].map(({ Message }) => Message).join(' ')
  return (
    problems.length > 0 &&
    shortList(view, { noun: 'problems', items: problems, textOf }, (shown) =>
      h('ul', { class: 'wrong' }, shown.map(item)),
    )
  )
}

/** Returns the stack whose rollback the problem advises, or the note about the failed deployment of its service. */
function stackToRollBack(
  { overview, statuses }: View,
  { Kind, RollbackStack, ServiceID = '' }: ConditionRow,
): string | undefined {
  const own = Kind === 'task-fails' ? statuses.services.get(ServiceID)?.row.Stack : undefined
  const note = overview.Cluster.StackNotes?.find((each) => own && each.RollbackStack === own)
  return RollbackStack ?? note?.RollbackStack
}

/** Links to the screen that can roll a stack back. */
export function revisionsLink(name: string): Tree {
  return h('a', { href: formatPlace({ type: 'stack', name }) }, `Revisions of stack ${name}`)
}

/** Returns a text such as "Open service web" or "Open volumes". */
function linkText(href: string): string {
  const place = parsePlace(href)
  return 'name' in place ? `Open ${place.type} ${place.name}` : `Open ${place.type}`
}
