// Tests the options and the messages of the journald and syslog log drivers.

import { hostname } from 'node:os'
import t from 'tap'
import {
  checkLogDriver,
  destinationOf,
  type LoggingContainer,
} from '../../../../../agent/containers/runtime/drivers/log-formats.ts'

function container(driver: string, options: Record<string, string>): LoggingContainer {
  return {
    id: 'ab'.repeat(32),
    name: 'web.1',
    image: { id: `sha256:${'cd'.repeat(32)}`, reference: 'nginx:1' },
    labels: { 'com.example.zone': 'east', _PID: '1', other: 'x' },
    env: ['STAGE=a\nb', 'SECRET=s'],
    entrypoint: [],
    command: ['nginx'],
    log: { driver, options },
  }
}

const time = '2026-03-04T05:06:07.123456789Z'
const line = (text: string) => ({ stream: 'stderr' as const, time, data: Buffer.from(text) })

t.test('syslog messages have the formats of Docker', async (t) => {
  const [host, pid, stamp] = [hostname(), process.pid, 'Mar  [34] \\d\\d:\\d\\d:07']
  const tag = '{{.ImageName}}/{{.Name}}/{{.ImageID}}/{{index .ContainerLabels "other" | upper}}'
  for (const [options, wanted] of [
    [{}, `<27>${stamp} abababababab\\[${pid}\\]: hi`],
    [{ tag, 'syslog-facility': '1' }, `<11>${stamp} nginx:1/web.1/cdcdcdcdcdcd/X\\[${pid}\\]: hi`],
    [{ tag: 't', 'syslog-format': 'rfc3164' }, `<27>${stamp} ${host} t\\[${pid}\\]: hi`],
    [
      { tag: 't', 'syslog-format': 'rfc5424' },
      `<27>1 2026-03-04T05:06:07Z ${host} t ${pid} t - hi`,
    ],
    [
      {
        tag: '{{(.ExtraAttributes nil).other}}',
        labels: 'other',
        'syslog-format': 'rfc5424micro',
        'syslog-facility': 'local7',
      },
      `<187>1 2026-03-04T05:06:07.123456Z ${host} x ${pid} x - hi`,
    ],
  ] as const) {
    const { encode } = destinationOf(container('syslog', options))
    t.match(String(encode(line('hi\n'))), new RegExp(`^${wanted}\n$`))
    t.equal(encode(line('\n')), undefined)
  }
})

t.test('a syslog address has the default port 514', async (t) => {
  for (const [address, wanted] of [
    ['udp://logs.example', { type: 'udp', host: 'logs.example', port: 514 }],
    ['tcp://[::1]:601', { type: 'tcp', host: '::1', port: 601 }],
    ['unixgram:///run/a', { type: 'unixgram', path: '/run/a' }],
  ] as const) {
    const { addresses } = destinationOf(container('syslog', { 'syslog-address': address }))
    t.strictSame(addresses, [wanted])
  }
})

function fieldsOf(message: Buffer = Buffer.alloc(0)): Record<string, string> {
  const fields: Record<string, string> = {}
  for (let at = 0; at < message.length; ) {
    const end = message.indexOf('\n', at)
    const to = end + 9 + Number(message.readBigUInt64LE(end + 1))
    fields[message.toString('utf8', at, end)] = message.toString('utf8', end + 9, to)
    at = to + 1
  }
  return fields
}

t.test('journal entries have the fields of Docker and only the selected attributes', async (t) => {
  const options = { labels: 'com.example.zone,_PID', 'env-regex': '(?i)^stage', tag: 't' }
  const { encode } = destinationOf(container('journald', options))
  t.strictSame(fieldsOf(encode(line('hi\n'))), {
    MESSAGE: 'hi',
    PRIORITY: '3',
    SYSLOG_TIMESTAMP: time,
    CONTAINER_ID: 'abababababab',
    CONTAINER_ID_FULL: 'ab'.repeat(32),
    CONTAINER_NAME: 'web.1',
    CONTAINER_TAG: 't',
    IMAGE_NAME: 'nginx:1',
    SYSLOG_IDENTIFIER: 't',
    COM_EXAMPLE_ZONE: 'east',
    PID: '1',
    STAGE: 'a\nb',
  })
  t.match(fieldsOf(encode(line('x'.repeat(16_384)))), { CONTAINER_PARTIAL_MESSAGE: 'true' })
  const last = { CONTAINER_PARTIAL_ORDINAL: '2', CONTAINER_PARTIAL_LAST: 'true' }
  t.match(fieldsOf(encode(line('end\n'))), last)
})

t.test('unsupported drivers and options are refused by name', async (t) => {
  for (const [driver, options, message] of [
    ['fluentd', {}, "no log driver named 'fluentd'"],
    ['journald', { 'max-size': '1m' }, "unknown log opt 'max-size' for journald"],
    ['journald', { 'syslog-address': 'udp://a' }, "unknown log opt 'syslog-address'"],
    ['journald', { tag: '{{.Nothing}}' }, 'invalid log-opt tag={{.Nothing}}'],
    ['journald', { tag: '{{' }, 'invalid log-opt tag={{'],
    ['journald', { 'env-regex': '(' }, 'invalid log-opt env-regex=('],
    ['syslog', { mode: 'fast' }, 'invalid log-opt mode=fast'],
    ['syslog', { 'syslog-tls-cert': '/a' }, "unknown log opt 'syslog-tls-cert'"],
    ['syslog', { 'syslog-address': 'tcp+tls://a' }, 'does not support tcp+tls'],
    ['syslog', { 'syslog-address': 'a:514' }, 'invalid log-opt syslog-address=a:514'],
    ['syslog', { 'syslog-address': 'udp://a:70000' }, 'invalid log-opt syslog-address'],
    ['syslog', { 'syslog-facility': '24' }, 'invalid log-opt syslog-facility=24'],
    ['syslog', { 'syslog-format': 'json' }, 'invalid log-opt syslog-format=json'],
  ] as const) {
    t.throws(() => checkLogDriver(container(driver, options)), { message })
  }
})
