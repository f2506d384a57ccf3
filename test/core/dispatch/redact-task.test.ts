// Tests that a redacted task contains only the fields on the allow-list, so that a stolen disk
// reveals nothing confidential.

import t from 'tap'
import { asId, type SecretId } from '../../../core/base/id.ts'
import { fileReferences } from '../../../core/dispatch/files.ts'
import { isRedacted, redactTask, withKnownParts } from '../../../core/dispatch/redact-task.ts'
import type { ContainerSpec, TaskSpec } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import { makeTask } from '../../agent/containers/task.ts'

const word = 'correct-horse'

function taskWith(container: Partial<ContainerSpec>, more: Partial<TaskSpec> = {}): Task {
  const task = makeTask({ image: 'web:1', ...container })
  return { ...task, spec: { ...task.spec, ...more } }
}

const login: Task = { ...taskWith({}), registryAuth: word }
const driver = { name: 'local', options: { o: `password=${word}` } }
const volume = { type: 'volume', source: 'data', target: '/data' } as const

for (const [missing, task] of [
  ['environment', taskWith({ env: [`WORD=${word}`] })],
  ['command', taskWith({ command: ['login', word], args: [word] })],
  ['health check', taskWith({ health: { test: ['CMD', 'ask', word], retries: 3 } })],
  [
    'labels of containers',
    taskWith({ labels: { 'traefik.users': word, 'com.docker.stack.namespace': 'x' } }),
  ],
  ['registry login', login],
  ['options of volumes', taskWith({ mounts: [{ ...volume, volume: { driver } }] })],
  [
    'log driver options',
    taskWith({}, { logDriver: { name: 'splunk', options: { 'splunk-token': word } } }),
  ],
  ['settings that require a newer agent', taskWith({ spell: word } as Partial<ContainerSpec>)],
] as const) {
  t.test(`redaction removes this part and the task waits for it: ${missing}`, async (t) => {
    const clear = redactTask(task)
    t.notMatch(JSON.stringify(clear), word)
    t.match(
      fileReferences(clear.spec).map(({ name }) => name),
      [missing],
    )
    t.ok(isRedacted(clear))
    t.same(redactTask(clear), clear, 'redaction is idempotent')
    t.same(withKnownParts({ ...clear, desiredState: 'shutdown' }, task), {
      ...task,
      desiredState: 'shutdown',
    })
    t.same(withKnownParts(clear, undefined), clear)
  })
}

t.test('a task without confidential parts loses only labels that it does not need', async (t) => {
  const secrets = [{ secretId: asId<SecretId>('s'), secretName: 'tls' }]
  const plain = taskWith(
    {
      hostname: 'db',
      env: [],
      mounts: [volume],
      secrets,
      user: '1000',
      labels: { 'com.docker.stack.namespace': 'x' },
    },
    { logDriver: { name: 'json-file', options: { 'max-size': '1m' } } },
  )
  const { env: _, ...container } = plain.spec.container
  t.same(redactTask(plain), { ...plain, spec: { ...plain.spec, container } })
  const labelled: Task = { ...plain, serviceLabels: { team: word, 'skep.on-disconnect': 'stop' } }
  t.same(redactTask(labelled).serviceLabels, { 'skep.on-disconnect': 'stop' })
  t.notOk(isRedacted(redactTask(labelled)))
  const named = taskWith({ hostname: '{{index .Service.Labels "team"}}' })
  t.ok(
    isRedacted(redactTask({ ...named, serviceLabels: { team: word } })),
    'a label that a template uses is needed',
  )
})
