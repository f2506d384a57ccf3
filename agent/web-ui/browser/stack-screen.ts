// Renders the screen of one stack: its problems, its services, and its revisions with their
// differences. Each revision that can be restored and has not failed has a button for the rollback.
// A pilot can only be promoted, or rolled back to the revision of the other nodes.

import type { FleetRow } from '../../../core/status/overview.ts'
import { formatClock } from '../../../core/status/wording.ts'
import { actionButton, actionPanel } from './action-panel.ts'
import type { Revision, RevisionList, Stack } from './details.ts'
import { fleetLine } from './fleet-screen.ts'
import type { Tone } from './marks.ts'
import { changeList, heading, note, status, whenLoaded } from './parts.ts'
import { problemSection } from './problem-list.ts'
import { serviceTable } from './service-table.ts'
import { findFleet, findService } from './status.ts'
import { type Content, flatten, h, type Tree } from './tree.ts'
import { fetchedValue, type View } from './view.ts'
import { asSentence } from './words.ts'

const states: Readonly<Record<string, readonly [Tone, string]>> = {
  good: ['well', 'worked'],
  failed: ['bad', 'failed'],
  deploying: ['move', 'deploying'],
  pilot: ['move', 'pilot'],
  withdrawn: ['well', 'withdrawn pilot'],
  unproven: ['well', 'not confirmed to work'],
}

export function stackScreen(view: View, name: string): Content {
  const { stacks, revisions } = view.local
  const stack = fetchedValue(stacks)?.find((each) => each.name === name)
  const fleet = findFleet(view.overview, name)
  const action = view.local.panel?.action
  return [
    h(
      'section',
      { key: 'head' },
      h('h1', {}, name),
      whenLoaded(view, { asked: stacks, what: 'the stack' }, () =>
        stack ? facts(stack) : note('This stack does not exist.'),
      ),
      fleet
        ? [fleetLine(view, fleet), pilotActions(view, fleet)]
        : stack && stopActions(view, stack),
      // The panel outlasts the pilot that its command ends.
      (action?.type !== 'rollback-stack' || action.isPilot || action.revision === undefined) &&
        actionPanel(view),
    ),
    problemSection(view),
    stack && [
      stack.services.length > 0 &&
        h('section', { key: 'services' }, heading('Services'), serviceTable(view, stack.services)),
      h(
        'section',
        { key: 'revisions' },
        heading('Revisions'),
        whenLoaded(view, { asked: revisions, what: 'the revisions' }, (list) =>
          revisionList(view, name, list),
        ),
      ),
    ],
  ]
}

function facts({ rules, source }: Stack): Tree {
  return h(
    'p',
    { class: 'facts' },
    h('span', {}, `stack with the rules of ${rules === 'compose' ? 'Compose' : 'Swarm'}`),
    source && [
      h('span', {}, 'follows ', h('b', {}, source.url)),
      status(source.hasFailed ? 'warn' : 'well', source.summary),
    ],
  )
}

function stopActions(view: View, { name: stack, services, hasStopped }: Stack): Content {
  const isRunning = services.some((name) => findService(view.statuses, name)?.row.Desired)
  const buttons = flatten([
    isRunning && actionButton(view, 'Stop', { type: 'stop', stack }),
    hasStopped && actionButton(view, 'Start', { type: 'start', stack }),
  ])
  return buttons.length > 0 && h('div', { key: 'actions', class: 'actions' }, buttons)
}

function pilotActions(view: View, { Stack: stack, Revision: revision, Pilot }: FleetRow): Content {
  if (Pilot === undefined) return undefined
  const stored = fetchedValue(view.local.revisions)?.revisions.find(
    ({ number }) => number === revision,
  )
  return [
    note(
      `Revision ${revision} is a pilot on `,
      h('code', {}, Pilot.Constraints.join(' and ')),
      `. The other nodes are held on revision ${Pilot.Base}.`,
    ),
    h(
      'div',
      { key: 'actions', class: 'actions' },
      stored?.state === 'pilot' &&
        stored.failure === '' &&
        actionButton(view, 'Promote pilot', { type: 'promote', stack, revision }),
      actionButton(view, 'Roll back pilot', {
        type: 'rollback-stack',
        stack,
        revision: Pilot.Base,
        isPilot: true,
      }),
    ),
  ]
}

function revisionList(view: View, stack: string, { revisions, problem }: RevisionList): Content {
  const action = view.local.panel?.action
  const pilot = findFleet(view.overview, stack)?.Pilot
  const item = (revision: Revision): Tree => {
    const { number, atMs, state, isCurrent, author, origin, failure, obstacle, changes } = revision
    // The current revision can be restored too, which undoes the changes that were made by hand.
    const label = isCurrent ? `Restore revision ${number}` : `Roll back to revision ${number}`
    const button =
      pilot === undefined &&
      obstacle === '' &&
      state !== 'failed' &&
      actionButton(view, label, { type: 'rollback-stack', stack, revision: number })
    return h(
      'li',
      { key: number },
      h(
        'div',
        { class: 'head' },
        h(
          'h3',
          {},
          h('b', {}, `Revision ${number}`),
          isCurrent && ' (current)',
          number === pilot?.Base && ' (held nodes)',
        ),
        status(...(states[state] ?? ['well', state])),
        h('time', { class: 'more' }, formatClock(atMs, view.clock)),
      ),
      h('p', { class: 'dim' }, `Origin: ${origin}`, author && `. Author: ${author}`),
      failure && h('p', {}, status('bad', failure)),
      changes && (changes.length > 0 ? changeList(changes) : h('p', {}, 'No setting differs.')),
      revision.warnings.map((warning) => h('p', {}, status('warn', warning))),
      obstacle &&
        h('p', { class: 'dim' }, `This revision cannot be restored, because ${obstacle}.`),
      button && h('div', { key: 'actions', class: 'actions' }, button),
      action?.type === 'rollback-stack' &&
        !action.isPilot &&
        action.revision === number &&
        actionPanel(view),
    )
  }
  return [
    problem && note(asSentence(problem)),
    revisions.length > 0 && h('ul', { key: 'list', class: 'revisions' }, revisions.map(item)),
    revisions.length > 1 &&
      note(
        'Each revision is compared with the revision below it. Values that can contain credentials are not shown.',
      ),
  ]
}
