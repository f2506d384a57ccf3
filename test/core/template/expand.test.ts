// Tests templates in specs, secrets and configs. The expected texts match the output of a real
// Swarm exactly.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../../../core/base/id.ts'
import { decodeText, encodeText } from '../../../core/base/text.ts'
import type { ContainerSpec } from '../../../core/object/service.ts'
import {
  checkTemplating,
  expandContainer,
  expandPayload,
  type PayloadSources,
  type TemplateTask,
} from '../../../core/template/expand.ts'

const node = { hostname: 'n1', platform: { architecture: 'x86_64', os: 'linux' } }

function task(container: Partial<ContainerSpec>, more: Partial<TemplateTask> = {}): TemplateTask {
  return {
    id: asId<TaskId>('t1'),
    serviceId: asId<ServiceId>('s1'),
    serviceName: 'tp',
    serviceLabels: { a: 'b' },
    slot: 2,
    nodeId: asId<NodeId>('node1'),
    spec: { container: { image: 'i', ...container }, networks: [], forceUpdate: 0 },
    ...more,
  }
}

t.test(
  'templates are expanded in variable values, mounts and the host name, but not in variable names',
  async (t) => {
    const mount = {
      type: 'volume',
      source: 'v-{{.Task.Slot}}',
      target: '/d/{{.Task.Slot}}',
      volume: {
        labels: { k: '{{.Node.Hostname}}' },
        driver: { name: 'local', options: { o: '{{.Service.Name}}' } },
      },
    } as const
    const spec = {
      hostname: '{{.Node.Hostname}}-{{.Task.Slot}}',
      env: [
        'X={{.Service.ID}}/{{.Task.ID}}/{{.Task.Name}}',
        'P={{.Node.Platform}}',
        'L={{.Service.Labels}}',
        'K={{index .Service.Labels "a"}}{{.Service.Labels.a}}',
        'J={{join "," "a" .Node.Platform.OS}}',
        '{{.Node.ID}}=x',
        'PLAIN',
      ],
      mounts: [mount],
    }
    const { hostname, env, mounts } = expandContainer(task(spec), node)
    t.equal(hostname, 'n1-2')
    t.same(env, [
      'X=s1/t1/tp.2.t1',
      'P={x86_64 linux}',
      'L=map[a:b]',
      'K=bb',
      'J=a,linux',
      '{{.Node.ID}}=x',
      'PLAIN',
    ])
    t.same(mounts, [
      {
        type: 'volume',
        source: 'v-2',
        target: '/d/2',
        volume: { labels: { k: 'n1' }, driver: { name: 'local', options: { o: 'tp' } } },
      },
    ])
    const global = expandContainer(task({ env: ['S={{.Task.Slot}}'] }, { slot: 0 }), node)
    t.same(global.env, ['S=node1'], 'the slot of a global service is its node')
  },
)

t.test('a task receives its generic resources as environment variables', async (t) => {
  const genericResources = [
    { type: 'named', kind: 'gpu', value: 'GPU-a' },
    { type: 'named', kind: 'gpu', value: 'GPU-b' },
    { type: 'discrete', kind: 'ssd', value: 2 },
  ] as const
  const { env } = expandContainer(task({ env: ['A=1'] }, { genericResources }), node)
  t.same(env, ['A=1', 'DOCKER_RESOURCE_GPU=GPU-a,GPU-b', 'DOCKER_RESOURCE_SSD=2'])
})

t.test("an invalid template is rejected with Swarm's message", async (t) => {
  const rows: readonly (readonly [env: string, message: string])[] = [
    [
      'A={{.Nope}}',
      `template: expansion:1:2: executing "expansion" at <.Nope>: can't evaluate field Nope in type *template.Context`,
    ],
    ['A={{', 'template: expansion:1: unclosed action'],
    ['A={{nope}}', 'template: expansion:1: function "nope" not defined'],
    [
      'A={{.Service.Labels.zz}}',
      'template: expansion:1:10: executing "expansion" at <.Service.Labels.zz>: map has no entry for key "zz"',
    ],
    ['A={{secret "s1"}}', 'template: expansion:1: function "secret" not defined'],
  ]
  for (const [env, message] of rows) {
    const want = `expanding env failed: expanding env ${JSON.stringify(env)}: ${message}`
    t.throws(() => expandContainer(task({ env: [env] }), node), { message: want }, env)
  }
})

t.test(
  'a templated secret or config can embed other secrets and configs, including binary data',
  async (t) => {
    const binary = Uint8Array.of(0, 200, 255, 10)
    const sources: PayloadSources = {
      secret: (target) => (target === 's1' ? binary : undefined),
      config: (target) => (target === '/c1' ? encodeText('plain é') : undefined),
    }
    const expand = (text: string): Uint8Array =>
      expandPayload(encodeText(text), {
        task: task({ env: ['X=é'] }, { serviceLabels: { a: 'ü' } }),
        node,
        sources,
      })
    t.equal(
      decodeText(expand('ö {{config "/c1"}} {{env "X"}}|{{env "NONE"}} {{.Service.Labels.a}}')),
      'ö plain é é| ü',
    )
    t.same(expand('{{secret "s1"}}'), binary)
    t.same(expand('{{"\\x00\\xc8\\xff\\n"}}'), binary, 'a hexadecimal escape produces that byte')
    const letters: readonly (readonly [string, string])[] = [
      ['voilà {{- if true }}\nx{{ end }} Р {{- "y"}}', 'voilà\nx Рy'],
      ['{{urlquery (config "/c1")}} {{len (config "/c1")}}', 'plain+%C3%A9 8'],
      ['{{config "/c1" | printf "%q %9s"}}', '"plain é" %!s(MISSING)'],
      ['{{js "\\u0027é"}} {{slice (config "/c1") 6 8}}', "\\'é é"],
    ]
    for (const [text, want] of letters) t.equal(decodeText(expand(text)), want, text)
    t.throws(() => expand('{{secret "zz"}}'), {
      message:
        'template: expansion:1:2: executing "expansion" at <secret "zz">: error calling secret: secret target zz not found',
    })
    const check = (data: Uint8Array): void =>
      checkTemplating({ templating: { name: 'golang' }, data })
    t.throws(() => check(encodeText('{{')), CodedError)
    t.throws(() => check(Buffer.from('\ufeff{{.Task.ID}}', 'utf16le')), { message: /UTF-16/ })
    t.doesNotThrow(() => check(encodeText('{{secret "x"}}{{.Task.Slot}}')))
  },
)

t.test('a partial UTF-8 sequence in a volume name becomes a replacement character', async (t) => {
  const mounts = [{ type: 'volume', source: '{{slice "bé" 0 2}}', target: '/data' }] as const
  t.equal(expandContainer(task({ mounts }), node).mounts?.[0]?.source, 'b\ufffd')
})

t.test('the templates of a spec share one limit on their work and their size', async (t) => {
  for (const env of [
    Array.from({ length: 20 }, () => 'A={{range 9000}}{{end}}'),
    Array.from({ length: 20 }, () => 'A={{range 9000}}{{break}}{{end}}'),
    Array.from({ length: 20 }, () => 'A={{printf "%900000d" 1}}'),
    ['A={{$x := "a"}}{{range 40}}{{$x = print $x $x}}{{end}}'],
    [`A={{printf "${'%900000d'.repeat(700)}" ${'1 '.repeat(700)}}}`],
    [`A={{${'('.repeat(50_000)}1${')'.repeat(50_000)}}}`],
  ]) {
    const name = env[0]?.slice(0, 50)
    t.throws(() => expandContainer(task({ env }), node), { code: 'invalid-argument' }, name)
  }
  const env = Array.from({ length: 10_000 }, () => 'A={{.Service.Name}}.{{.Task.Slot}}')
  t.equal(expandContainer(task({ env }), node).env?.at(-1), 'A=tp.2')
})
