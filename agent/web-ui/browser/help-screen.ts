// Renders the built-in help, which explains the colours and actions and says where to find the manual.

import { colourOf, mark, type Tone } from './marks.ts'
import { heading } from './parts.ts'
import { type Content, h, type Tree } from './tree.ts'

const tones: readonly (readonly [tone: Tone, name: string, meaning: string])[] = [
  ['bad', 'Red', 'A node is down, a task has failed, or another problem is urgent.'],
  ['warn', 'Amber', 'Something needs your attention, such as a paused update.'],
  ['wait', 'Amber', 'A task is waiting, for example for a suitable node.'],
  ['move', 'Blue', 'A change is in progress, such as an update or a task that is starting.'],
  ['well', 'No colour', 'The node, service or task is healthy.'],
]

const actions: readonly (readonly [name: string, meaning: string])[] = [
  ['\u2212 and +', 'Change the number of replicas of a service.'],
  ['Restart', 'Replace all tasks of a service in a rolling update.'],
  ['Run job', 'Run all tasks of a job now.'],
  [
    'Roll back',
    'Return a service to its previous configuration, or a stack to a revision that has not failed.',
  ],
  ['Stop and Start', 'Stop all services of a stack, or start its stopped services.'],
  ['Back up', 'Store a backup of a volume now.'],
  ['Verify backup', 'Test the latest backup of a volume without changing the volume.'],
  ['Promote pilot', 'Give the revision of a pilot to all nodes of its stack.'],
  ['Drain', 'Move all tasks off a node, for example before maintenance.'],
  ['Activate', 'Allow tasks on a drained or paused node again.'],
]

export function helpScreen(): Content {
  const item = (term: Content, meaning: string): Tree =>
    h('div', {}, h('dt', {}, term), h('dd', {}, meaning))
  const code = (text: string): Tree => h('code', {}, text)
  return [
    h(
      'section',
      { class: 'prose' },
      h('h1', { class: 'head' }, 'Help'),
      h(
        'p',
        {},
        'Skep is a container orchestrator. This web UI shows the live state of your cluster.',
      ),
    ),
    h(
      'section',
      { class: 'prose' },
      heading('Manual'),
      h(
        'p',
        {},
        'The manual is in the ',
        code('docs/'),
        ' directory of the Skep source tree and npm package. The Debian package installs it in ',
        code('/usr/share/doc/skep/docs'),
        '. For help with a command, run ',
        code('agent COMMAND --help'),
        '.',
      ),
    ),
    h(
      'section',
      { class: 'prose' },
      heading('Colours'),
      h(
        'dl',
        { class: 'settings' },
        tones.map(([tone, name, meaning]) =>
          item(h('span', { class: colourOf(tone) }, mark(tone), ` ${name}`), meaning),
        ),
      ),
      h(
        'p',
        {},
        'If the whole screen turns grey, the connection is lost and you are looking at old data.',
      ),
    ),
    h(
      'section',
      { class: 'prose' },
      heading('Actions'),
      h(
        'dl',
        { class: 'settings' },
        actions.map(([name, meaning]) => item(name, meaning)),
      ),
      h(
        'p',
        {},
        'Each action first shows its command and the effect that the cluster predicts. Nothing changes until you click Run. If the command would endanger data, or stop the last task of a service as a side effect, there is no Run button; copy the command into a terminal instead. You see only the actions that your role allows.',
      ),
      h('p', {}, 'With ', code('--listen-addr'), ', the web UI is read-only.'),
    ),
  ]
}
