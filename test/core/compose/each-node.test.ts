// Tests the translation of x-skep-each-node.

import t from 'tap'
import { findStackProblems, trialService } from '../../../core/compose/check.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { chooseRules } from '../../../core/compose/rules-choice.ts'
import { homeServices } from '../../../core/compose/service/bind-uses.ts'
import { stackNetworks } from '../../../core/compose/stack.ts'
import { predictLabelWarnings } from '../../../core/spec/ignored-labels.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'

const key = 'x-skep-each-node'
const shops = 'node.labels.kind==shop'

function read(services: object, more: object = {}) {
  const { file, problems } = readComposeFile({ [key]: [shops], services, ...more }, {})
  const stack = { stack: 'shop', file: { ...file, rules: 'compose', edition: 2 }, data: () => '' }
  return {
    file: stack.file,
    specOf: (name: string) => parseServiceSpec(trialService(name, stack)),
    problems: [...problems, ...findStackProblems(stack)].map(({ message }) => message),
  }
}

t.test('services and jobs become global, and stay on their node', async (t) => {
  const { file, specOf, problems } = read({
    pos: {
      image: 'pos',
      ports: ['8080:80'],
      depends_on: { migrate: { condition: 'service_completed_successfully' } },
      deploy: { replicas: 1, placement: { constraints: ['node.role==worker'] } },
    },
    migrate: { image: 'pos' },
    report: { image: 'pos', deploy: { mode: 'replicated-job' } },
  })
  t.same(problems, [])
  const specs = ['pos', 'migrate', 'report'].map(specOf)
  t.same(
    specs.map(({ mode, task }) => [mode.type, ...task.placement.constraints]),
    [
      ['global', 'node.role==worker', shops],
      ['global-job', shops],
      ['global-job', shops],
    ],
  )
  for (const { labels } of specs)
    t.has(labels, { 'io.skep.stack.each-node': 'true', 'skep.ingress.scope': 'node' })
  t.same(specs.flatMap(predictLabelWarnings), [])
  t.has(stackNetworks('shop', file).own[0].body, { Driver: 'bridge', Scope: 'swarm' })
  t.same(
    specs.map(({ update }) => update?.parallelism),
    [50, undefined, undefined],
  )
  t.same(homeServices(file), [])
})

t.test('a migration runs again after a power failure, but only in a fleet', async (t) => {
  const pos = {
    image: 'pos',
    depends_on: { migrate: { condition: 'service_completed_successfully' } },
  }
  const policyOf = (migrate: object, more = {}) => {
    const { task, labels } = read({ pos, migrate: { image: 'pos', ...migrate } }, more).specOf(
      'migrate',
    )
    return [task.restart?.condition, labels['skep.restart']]
  }
  for (const migrate of [{}, { restart: 'no' }])
    t.same(policyOf(migrate), ['on-failure', 'interrupted'])
  t.same(policyOf({ deploy: { restart_policy: { condition: 'none' } } }), ['none', undefined])
  t.same(policyOf({}, { [key]: false }), ['none', undefined])
})

t.test('true and an empty list mean all nodes, and false turns the key off', async (t) => {
  const modeWith = (value: unknown) =>
    read({ db: { image: 'db' } }, { [key]: value }).specOf('db').mode.type
  t.same([true, [], 'true', false].map(modeWith), ['global', 'global', 'global', 'replicated'])
})

t.test("the key selects Compose's rules, although the file has deploy.labels", async (t) => {
  const data = { [key]: [], services: { pos: { deploy: { labels: { a: 'b' } } } } }
  t.equal(chooseRules([{ path: 'stack.yml', data }], { isDiscovered: false }).rules, 'compose')
})

t.test("a site's secret is refused if no box could find it", async (t) => {
  const pos = { image: 'pos', labels: { 'skep.node-secret': 'key=site' } }
  const problemsOf = (secrets: object) =>
    read({ pos }, { secrets }).problems.filter((text) => text.includes('finds this secret only'))
  t.same(problemsOf({ 'key.berlin': { file: 'a' }, other: { external: true } }), [])
  const wrong = {
    'key.a': { file: 'a', name: 'own' },
    'key.b': { external: true },
    [`key.${'c'.repeat(60)}`]: { file: 'a' },
  }
  t.equal(problemsOf(wrong).length, 3)
})
