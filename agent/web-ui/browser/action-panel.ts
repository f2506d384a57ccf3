// Renders the action buttons and the panel below them. The first click previews the command line,
// and a second click on Run executes it.

import { formatShellWords } from '../../base/shell.ts'
import { mayRun, undoOf } from './actions.ts'
import { copyableCommand } from './copy.ts'
import type { Preview } from './details.ts'
import { mark } from './marks.ts'
import { changeList, status } from './parts.ts'
import { type Action, wordsOf } from './protocol.ts'
import { staleReason } from './stream-state.ts'
import { type Content, h, type Tree } from './tree.ts'
import { fetchedValue, type Panel, type View } from './view.ts'
import { asSentence } from './words.ts'

/** Renders nothing if the user's role does not allow the action. */
export function actionButton(view: View, name: string, action: Action): Content {
  if (!mayRun(view, action.type)) return undefined
  const { panel } = view.local
  const isOpen = panel !== undefined && lineOf(panel.action) === lineOf(action)
  const onclick = (): void =>
    view.set({ panel: isOpen && panel.output === undefined ? undefined : { action } })
  return h('button', { key: name, onclick, 'aria-expanded': String(isOpen) }, name)
}

/**
 * Renders the minus and plus buttons. Each click adjusts the replica count of the command that is
 * being previewed.
 */
export function scaleButtons(view: View, service: string, replicas: number): Content {
  if (!mayRun(view, 'scale')) return undefined
  const { action, output } = view.local.panel ?? {}
  // Several clicks can arrive before the buttons are drawn again.
  let shown = action?.type === 'scale' && output === undefined ? action.replicas : replicas
  const step = (by: number) => (): void => {
    shown = Math.max(0, shown + by)
    view.set({
      panel:
        shown === replicas ? undefined : { action: { type: 'scale', service, replicas: shown } },
    })
  }
  return h(
    'span',
    { class: 'step', key: 'scale' },
    h('button', { onclick: step(-1), 'aria-label': 'Scale down' }, '\u2212'),
    h(
      'span',
      {},
      String(replicas),
      h('span', { class: 'wide' }, replicas === 1 ? '\u00a0task' : '\u00a0tasks'),
    ),
    h('button', { onclick: step(1), 'aria-label': 'Scale up' }, '+'),
  )
}

export function actionPanel(view: View): Content {
  const { panel } = view.local
  if (panel === undefined) return undefined
  return h(
    'div',
    {
      key: 'panel',
      id: 'panel',
      class: 'do',
      role: 'group',
      'aria-label': 'Command',
      tabindex: -1,
    },
    h('div', { class: 'line' }, copyableCommand(view, lineOf(panel.action))),
    panel.output === undefined ? offer(view, panel) : outcome(view, panel),
  )
}

/**
 * Returns the text of the ARIA live region, which announces the state of the panel to screen
 * readers.
 */
export function announcement(view: View): string {
  const { panel } = view.local
  if (panel === undefined) return ''
  if (panel.output === undefined) {
    const { refusals = [], risks = [], effects = [], warnings = [] } = previewOf(view) ?? {}
    const sentences = [...refusals.map(refusalText), ...risks, ...effects, ...warnings]
    return [`${lineOf(panel.action)}.`, ...sentences, whyNoRun(view) ?? ''].join(' ')
  }
  if (panel.result === undefined) return 'The command is running.'
  return `${panel.result === 'done' ? 'Done' : 'Failed'}: ${panel.output.trim().split('\n').at(-1)}`
}

function lineOf(action: Action): string {
  return formatShellWords(['agent', ...wordsOf(action)])
}

/** Returns the cluster's prediction, or undefined while it is being requested. */
function previewOf({ local: { preview } }: View): Partial<Preview> | undefined {
  return preview && 'failure' in preview ? { refusals: [preview.failure] } : fetchedValue(preview)
}

function refusalText(reason: string): string {
  return asSentence(`The command cannot run: ${reason}`)
}

function offer(view: View, { action }: Panel): Content {
  const preview = previewOf(view)
  const { refusals = [], risks = [], effects = [], changes = [], warnings = [] } = preview ?? {}
  const isRefused = refusals.length + risks.length > 0
  const hindrance = whyNoRun(view)
  const canRun = preview !== undefined && !isRefused && hindrance === undefined
  const isChecking = preview === undefined && staleReason(view.known) === undefined
  const undo = undoOf(action, view)
  return [
    isChecking && h('p', { class: 'dim' }, 'Checking the effect...'),
    refusals.map((text) => h('p', {}, status('bad', refusalText(text)))),
    risks.map((text) => h('p', {}, status('warn', text))),
    !isRefused && effects.length > 0 && h('p', {}, effects.join(' ')),
    changes.length > 0 && changeList(changes),
    warnings.map((text) => h('p', {}, status('warn', text))),
    risks.length > 0 && h('p', {}, 'To do it anyway, run the command above in a terminal.'),
    hindrance && h('p', { class: 'dim' }, hindrance),
    h(
      'div',
      { key: 'keys', class: 'keys' },
      canRun &&
        h(
          'button',
          { key: 'run', class: 'run', onclick: single(() => view.run({ action, undo })) },
          'Run',
        ),
      closeButton(view, canRun ? 'Cancel' : 'Close'),
    ),
  ]
}

function outcome(view: View, { action, output, result, undo }: Panel): Content {
  const takeBack = single(() => view.set({ panel: undo && { action: undo } }))
  return [
    h('pre', {}, output?.trimEnd()),
    result === undefined &&
      h(
        'p',
        { class: 'move' },
        mark('move'),
        'volume' in action ||
          ('stack' in action && ['stop', 'start', 'restart'].includes(action.type))
          ? ' The command is running. Keep this panel open until it has finished.'
          : ' The command is running. The change continues if you close this panel.',
      ),
    result === 'failed' && h('p', { class: 'bad' }, mark('bad'), ' The command failed.'),
    h(
      'div',
      { key: 'keys', class: 'keys' },
      // Undo is offered even while the command is still running, because the command never finishes
      // if the new tasks cannot start.
      undo &&
        output !== '' &&
        result !== 'failed' &&
        h('button', { key: 'undo', onclick: takeBack }, 'Undo'),
      closeButton(view, 'Close'),
    ),
  ]
}

function closeButton(view: View, name: string): Tree {
  return h('button', { key: 'close', onclick: single(() => view.set({ panel: undefined })) }, name)
}

/**
 * Wraps a click handler so that it ignores the second click of a double click. Otherwise the second
 * click would press the button that the first click revealed.
 */
function single(work: () => void): (event: MouseEvent) => void {
  return ({ detail }) => {
    if (detail < 2) work()
  }
}

function whyNoRun({ known, overview }: View): string | undefined {
  if (known.hello?.canRun !== true)
    return 'The web UI is read-only. Run the command in a terminal on a manager.'
  if (staleReason(known) !== undefined)
    return 'You cannot run commands while the web UI is disconnected.'
  return overview.Cluster.IsStale
    ? 'You cannot make changes until the cluster has a leader.'
    : undefined
}
