// Tests `depends_on`, including the creation order, the resulting labels, warnings and errors.

import t from 'tap'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { startOrder } from '../../../core/compose/depends-on.ts'
import { mergeResolved, readComposeFile } from '../../../core/compose/read.ts'
import { type ServiceContext, stackService } from '../../../core/compose/stack.ts'

/** Builds a Compose file from a map of service names to their `depends_on` values. */
function fileOf(dependencies: Readonly<Record<string, unknown>>): ComposeFile {
  const services = Object.entries(dependencies).map(([name, depends_on]) => [
    name,
    { image: 'a', ...(depends_on === undefined ? {} : { depends_on }) },
  ])
  const { file, problems } = readComposeFile({ services: Object.fromEntries(services) }, {})
  t.strictSame(problems, [])
  return file
}

function specOf(file: ComposeFile, key: string, more: Partial<ServiceContext> = {}) {
  const none = new Map<string, never>()
  const around = { stack: 'shop', file, secrets: none, configs: none, image: 'a', ...more }
  return stackService(key, around) as {
    readonly Labels: Readonly<Record<string, string>>
    readonly Mode: unknown
    readonly TaskTemplate: { readonly RestartPolicy?: unknown }
  }
}

const healthy = { condition: 'service_healthy' }
const completed = { condition: 'service_completed_successfully' }

const rows = [
  {
    name: 'a list of dependencies sets the start order',
    given: { api: ['db', 'cache'], cache: undefined, db: undefined },
    want: { keys: 'db cache api', label: 'shop_db,shop_cache', warning: '' },
  },
  {
    name: 'conditions in the format of docker compose config are supported',
    given: {
      api: {
        cache: { condition: 'service_started', required: true },
        db: { ...healthy, required: true },
        extra: { ...healthy, required: false },
        migrate: completed,
      },
      cache: undefined,
      db: undefined,
      extra: undefined,
      migrate: { db: healthy },
    },
    want: {
      keys: 'cache db extra migrate api',
      label: 'shop_cache,shop_db:healthy,shop_extra:healthy:optional,shop_migrate:completed',
      warning: '',
    },
  },
  {
    name: 'a list may name missing services or form a cycle, as in docker stack',
    given: { api: ['gone', 'web'], db: undefined, web: ['db', 'api'] },
    want: {
      keys: 'api db web',
      label: '',
      warning:
        'depends_on is ignored for gone in api (no such service in the file); api -> web -> api (circular dependency)',
    },
  },
  {
    name: 'breaking a cycle keeps the dependencies that have conditions',
    given: { api: { db: healthy }, db: ['api'] },
    want: {
      keys: 'db api',
      label: 'shop_db:healthy',
      warning: 'depends_on is ignored for api -> db -> api (circular dependency)',
    },
  },
  {
    name: 'the restart option causes no warning, and an optional dependency may be missing',
    given: { api: { db: { restart: true }, gone: { ...healthy, required: false } }, db: null },
    want: {
      keys: 'db api',
      label: 'shop_db',
      warning: '',
    },
  },
] as const
for (const { name, given, want } of rows) {
  t.test(name, async (t) => {
    const file = fileOf(given)
    const { keys, warning } = startOrder(file)
    const label = specOf(file, 'api').Labels['skep.depends-on'] ?? ''
    t.strictSame({ keys: keys.join(' '), label, warning }, want)
  })
}

t.test('a condition that can never be met is rejected', async (t) => {
  t.throws(() => startOrder(fileOf({ api: { gone: healthy } })), {
    message: 'services.api.depends_on.gone: there is no service "gone" in the file',
  })
  t.throws(() => startOrder(fileOf({ api: { db: healthy }, db: { api: completed } })), {
    message:
      'services.api.depends_on: circular dependency, so none of these services could start: api -> db -> api',
  })
  const odd = { services: { api: { depends_on: { db: { condition: 'healthy' } } } } }
  t.match(readComposeFile(odd, {}).problems, [
    { message: /depends_on.db.condition must be one of "service_started", "service_healthy"/ },
  ])
})

t.test('a service that others wait on to complete becomes a job that runs once', async (t) => {
  const file = fileOf({ api: { migrate: completed }, migrate: undefined })
  const { Mode: mode, TaskTemplate: template } = specOf(file, 'migrate')
  t.strictSame(mode, { ReplicatedJob: {} })
  t.strictSame(template.RestartPolicy, { Condition: 'none' })
  t.strictSame(specOf(file, 'migrate', { hasReplicas: true }).Mode, { Replicated: {} })
  t.strictSame(specOf(file, 'api').Mode, { Replicated: {} })
})

t.test('the dependencies of several files are merged by service name', async (t) => {
  const merged = (one: unknown, other: unknown): unknown =>
    mergeResolved([fileOf({ api: one }), fileOf({ api: other })]).services['api']?.depends_on
  t.strictSame(merged(['db'], ['db', 'cache']), ['db', 'cache'])
  t.strictSame(merged(['db', 'cache'], { db: healthy }), { cache: {}, db: healthy })
})
