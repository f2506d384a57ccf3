// Tests which home `stack deploy` gives the services of a stack with Compose's rules.

import t from 'tap'
import { readComposeFile } from '../../../core/compose/read.ts'
import type { HostNode } from '../../../core/compose/service/bind-home.ts'
import { type BindPlan, planBinds } from '../../../core/compose/service/bind-plan.ts'
import { hostPathsLabel } from '../../../core/object/volume/volume.ts'
import { parseHostPaths } from '../../../core/spec/project-home.ts'

interface Given {
  /** The settings of the service b. The service a has none. */
  readonly b?: object
  readonly n1?: Partial<HostNode>
  readonly n2?: Partial<HostNode>
  readonly previous?: string
  readonly isReleased?: boolean
  readonly hasStackHomes?: boolean
}

/** Plans a deployment through n1. */
function plan(given: Given): BindPlan {
  const { file } = readComposeFile({ services: { a: {}, b: given.b ?? {} } }, {})
  const keys = new Set(['a', 'b'])
  const nodes = (['n1', 'n2'] as const).map((id) => ({
    id,
    name: id,
    isSelf: id === 'n1',
    hasDocker: false,
    takesFiles: true,
    state: '',
    kinds: new Map(),
    recorded: new Set(),
    running: new Set(),
    allowed: keys,
    suitable: keys,
    ...given[id],
  }))
  const record = { node: given.previous, paths: {} }
  return planBinds(
    { ...file, ...(!given.isReleased && { edition: 2 }) },
    {
      stack: 'shop',
      nodes,
      uses: [],
      agentSockets: [],
      remembered: new Map(),
      deployed: new Map(given.previous ? [['a', { record, sources: new Map() }]] : []),
      isCopying: true,
      canPin: true,
      hasStackHomes: given.hasStackHomes ?? true,
    },
  )
}

function homes({ file }: BindPlan): string {
  return Object.values(file.services)
    .map(({ deploy }) => parseHostPaths(deploy?.labels?.[hostPathsLabel]).node ?? 'any')
    .join(' ')
}

const only = (key: string) => ({ suitable: new Set([key]) })
const stick = {
  b: { privileged: true, devices: ['/dev/a:/dev/b'] },
  n2: { kinds: new Map([['/dev/a', 'device']]) },
}
const volumes = ['/var/run/docker.sock:/var/run/docker.sock']
const cases: readonly (readonly [string, Given, string])[] = [
  ["the client's node is the home", {}, 'n1 n1'],
  ['a drained node is not the home', { n1: { state: 'drained' } }, 'n2 n2'],
  ['the node with a volume or a device is the home of all', { n1: only('a') }, 'n2 n2'],
  ['a service leaves if no node suits all', { n1: only('a'), n2: only('b') }, 'n1 n2'],
  ['a service that no node suits has no home', { n1: only('a'), n2: only('a') }, 'n1 any'],
  ["a privileged service's device decides the home", stick, 'n2 n2'],
  ['such a device moves no deployed stack', { ...stick, previous: 'n1' }, 'n1 n1'],
  ["Docker's socket attracts a stack", { b: { volumes }, n2: { hasDocker: true } }, 'n2 n2'],
  [
    "the host's network outweighs that socket",
    { b: { volumes, network_mode: 'host' }, n2: { hasDocker: true } },
    'n1 n1',
  ],
  ['replicas are spread', { b: { deploy: { replicas: 2 } } }, 'n1 any'],
  ['a global service has no home', { b: { deploy: { mode: 'global' } } }, 'n1 any'],
  [
    'a constraint replaces the home',
    { b: { deploy: { placement: { constraints: ['node.role==worker'] } } } },
    'n1 any',
  ],
  ['a new service joins the deployed ones', { previous: 'n2' }, 'n2 n2'],
  ['a paused home stays the home', { previous: 'n2', n2: { state: 'paused' } }, 'n2 n2'],
  [
    'running services keep their nodes',
    { n1: { running: new Set('a') }, n2: { running: new Set('b') } },
    'n1 n2',
  ],
  ['a stack that a release deployed has no home', { isReleased: true }, 'any any'],
  ['a released manager gets no home', { hasStackHomes: false }, 'any any'],
]

for (const [name, given, expected] of cases) {
  t.test(name, async (t) => t.equal(homes(plan(given)), expected))
}

t.test('the home is named, and adds no constraint', async (t) => {
  const { file, summary } = plan({ n1: only('a'), n2: only('b') })
  t.equal(
    summary,
    'The home of stack shop is n1. The home of b is n2, because of the data or devices there.',
  )
  t.equal(file.services['a']?.deploy?.placement, undefined)
})

t.test('a service that only stays on its node is not said to have data there', async (t) => {
  const apart = plan({ n1: { running: new Set('a') }, n2: { running: new Set('b') } })
  t.match(apart.summary, 'The home of b is n2, as before.')
})
