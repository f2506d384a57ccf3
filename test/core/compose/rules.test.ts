// Tests how the rules of a stack are chosen and stored.

import t from 'tap'
import { rulesLabels, type StackRules, storedRules } from '../../../core/compose/rules.ts'
import { chooseRules } from '../../../core/compose/rules-choice.ts'

const web = (fields: object, top: object = {}) => ({
  ...top,
  services: { web: { image: 'a', ...fields } },
})
const three = { version: '3.8' }
const placed = { deploy: { placement: { constraints: ['node.role==manager'] } } }
const replicated = { deploy: { replicas: 2 } }

const cases: readonly (readonly [string, object, named: StackRules, found: StackRules])[] = [
  ['a.yml', web({}), 'compose', 'compose'],
  ['a.yml', web({}, { version: 2.4 }), 'compose', 'compose'],
  ['a.yml', web({}, three), 'swarm', 'compose'],
  ['a.yml', web({ build: '.', depends_on: ['db'] }, three), 'swarm', 'compose'],
  ['a.yml', { ...three, services: { web: { build: '.' } } }, 'compose', 'compose'],
  ['a.yml', web({ restart: 'always' }, three), 'compose', 'compose'],
  ['a.yml', web({ depends_on: { db: { condition: '$WAIT' } } }, three), 'compose', 'compose'],
  ['a.yml', web({ volumes: ['./data:/data'] }, three), 'compose', 'compose'],
  ['a.yml', web({ volumes: ['/srv/data:/data'] }, three), 'swarm', 'compose'],
  ['a.yml', web(placed), 'swarm', 'swarm'],
  ['a.yml', web({ ...placed, restart: 'always' }), 'swarm', 'compose'],
  ['a.yml', web(replicated), 'swarm', 'compose'],
  ['a.yml', web({ ...replicated, restart: 'always' }), 'compose', 'compose'],
  ['a.yml', web({ ...replicated, restart: 'always' }, three), 'swarm', 'compose'],
  ['a.yml', web({ hostname: '{{.Node.Hostname}}', restart: 'always' }), 'swarm', 'swarm'],
  ['a.yml', web({ environment: ['A={{ .Task.Slot }}'] }), 'swarm', 'swarm'],
  ['a.yml', web({ environment: ['A={{ .GatewayID }}'] }), 'compose', 'compose'],
  ['a.yml', web({}, { networks: { a: { driver: 'overlay' } } }), 'swarm', 'swarm'],
  ['a.yml', web({}, { secrets: { a: { external: true } } }), 'swarm', 'swarm'],
  ['docker-stack.yml', web({ restart: 'always' }), 'swarm', 'compose'],
  ['media-stack.yml', web({ restart: 'always' }), 'compose', 'compose'],
  ['media-stack.yml', web({}), 'swarm', 'compose'],
  ['/swarm/bookstack.yml', web({}), 'compose', 'compose'],
  ['a.yml', web({ deploy: { mode: 'replicated' } }), 'compose', 'compose'],
  [
    'a.yml',
    web({ deploy: { mode: 'replicated' }, network_mode: 'host' }, three),
    'compose',
    'compose',
  ],
  ['a.yml', web({ deploy: { mode: 'replicated' } }, three), 'swarm', 'compose'],
  ['a.yml', web({ deploy: { mode: 'global' } }), 'swarm', 'swarm'],
  ['/app/compose.yaml', web(replicated), 'compose', 'compose'],
  ['docker-compose.yml', web({ ...placed, restart: 'always' }), 'compose', 'compose'],
  ['docker-compose.yml', web(placed), 'swarm', 'swarm'],
  ['docker-compose.yml', web({}, three), 'swarm', 'compose'],
  ['docker-compose.yml', web({ ...placed, restart: 'always' }, three), 'swarm', 'compose'],
  ['a.yml', { services: [null, 1], networks: 'x' }, 'compose', 'compose'],
]

for (const [path, data, named, found] of cases) {
  t.test(`${path} with ${JSON.stringify(data)} gets ${named}`, async (t) => {
    t.equal(chooseRules([{ path, data }], { isDiscovered: false }).rules, named)
    t.equal(chooseRules([{ path, data }], { isDiscovered: true }).rules, found, 'without -c')
  })
}

t.test('a sign in a later file counts, and the reason names it', async (t) => {
  const documents = [
    { path: '/app/a.yml', data: web({ restart: 'always' }) },
    { path: '/app/b.yml', data: web(placed) },
  ]
  t.strictSame(chooseRules(documents, { isDiscovered: false }), {
    rules: 'swarm',
    reason: 'b.yml sets services.web.deploy.placement',
    isDoubtful: true,
  })
})

t.test('the last deployment decides, whichever older services remain', async (t) => {
  t.strictSame(rulesLabels('swarm'), {})
  const services = [{}]
  for (const rules of ['swarm', 'compose', 'compose', 'swarm', 'swarm', 'compose'] as const) {
    services.push(rulesLabels(rules, storedRules(services)))
    t.equal(storedRules(services).rules, rules)
    t.equal(storedRules(services.toReversed()).rules, rules)
  }
})

t.test('labels for copies and backups do not change the rules', async (t) => {
  const rulesWith = (labels: unknown): string => {
    const data = { services: { app: { deploy: { labels } } } }
    return chooseRules([{ path: 'compose.yaml', data }], { isDiscovered: false }).rules
  }
  t.equal(rulesWith({ 'skep.backup.schedule': '@daily' }), 'compose')
  t.equal(rulesWith(['skep.volume.copies=2']), 'compose')
  t.equal(rulesWith(['skep.volume.copies=2', 'traefik.enable=true']), 'swarm')
})
