// Tests the texts of waiting tasks, which released agents send and expect word for word.

import t from 'tap'
import {
  formatTaskWait,
  missingVolumeWait,
  parseTaskWait,
  type TaskWait,
  writerWait,
} from '../../../core/object/task-wait.ts'

const missing = 'the volume is missing from its node; check whether a disk is not mounted'
const waits: readonly (readonly [TaskWait, string])[] = [
  [{ type: 'local', subject: 'secret tls' }, 'waiting for secret tls'],
  [missingVolumeWait('data'), `waits for volume data: ${missing}`],
  [missingVolumeWait('/srv/my data'), `waits for volume /srv/my data: ${missing}`],
  [
    { type: 'reserved-volume', name: 'data', reason: 'it is a copy: of n1' },
    'waits for volume data, because it is a copy: of n1',
  ],
  [
    { type: 'reserved-volume', name: '/srv/my data', reason: 'it is a copy: of n1' },
    'waits for directory /srv/my data, because it is a copy: of n1',
  ],
  [
    { type: 'owner', service: 'vpn' },
    'waits for vpn to start, because it uses the network of that service',
  ],
  [{ type: 'dependency', service: 'db', condition: 'started' }, 'waits for db to start'],
  [
    { type: 'dependency', service: 'volume', condition: 'healthy' },
    'waits for volume to be healthy',
  ],
  [
    {
      type: 'dependency',
      service: 'job',
      condition: 'completed',
      reason: 'which has stopped: a\nb',
    },
    'waits for job to complete, which has stopped: a\nb',
  ],
  [
    { type: 'next-run', service: 'job', condition: 'completed', time: '2030-01-01T00:00:00Z' },
    'waits for job to complete, which runs at 2030-01-01T00:00:00Z',
  ],
  [
    writerWait('db.1.abc', 'data'),
    'waits for db.1.abc to stop, because that task still writes to volume data',
  ],
  [
    { type: 'removal', service: 'old', reason: 'because it writes' },
    'waits for old to be removed, because it writes',
  ],
  [
    { type: 'choice', reason: 'n1 and n2 have it' },
    'waits for you to choose a node: n1 and n2 have it',
  ],
  [
    { type: 'other', subject: 'volume data to move to n2: copying' },
    'waits for volume data to move to n2: copying',
  ],
  [
    { type: 'other', subject: 'n1 (down), which stores it' },
    'waits for n1 (down), which stores it',
  ],
]

for (const [wait, text] of waits) {
  t.test(`${JSON.stringify(text)} is written and read as ${wait.type}`, async (t) => {
    t.equal(formatTaskWait(wait), text)
    t.strictSame(parseTaskWait(text), wait)
  })
}

t.test('the wording of earlier releases is decoded without loss', async (t) => {
  for (const [text, type] of [
    [
      'waits for volume data: its node had it and has it no more; is a disk not mounted?',
      'missing-volume',
    ],
    ['waits for db.1.abc to end, which still writes to volume data', 'other'],
    ['waiting for unlock: secret tls', 'local'],
  ]) {
    const wait = parseTaskWait(text)
    t.strictSame([wait?.type, wait && formatTaskWait(wait)], [type, text])
  }
})

t.test('other errors are not waits', async (t) => {
  for (const error of [undefined, '', 'no suitable node', 'task: timed out waiting for a lock'])
    t.equal(parseTaskWait(error), undefined)
})
