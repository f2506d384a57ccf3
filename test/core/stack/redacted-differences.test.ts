// Tests that the differences and warnings for the web UI contain no credentials.

import t from 'tap'
import { protectionWarnings } from '../../../core/spec/protections.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { differences, serviceDifferences } from '../../../core/stack/differences.ts'
import { redactDifferences } from '../../../core/stack/redacted-differences.ts'

function specWith(value: string, Image = 'web:1') {
  const Options = { o: value }
  const labels = ['backup.command', 'host.request-headers', 'host.forward-auth']
  return parseServiceSpec({
    Name: 'web',
    Labels: {
      ...Object.fromEntries(labels.map((label) => [`skep.${label}`, value])),
      'skep.host': 'web.lan',
      own: value,
    },
    TaskTemplate: {
      ContainerSpec: {
        Image,
        Labels: { own: value },
        Env: [`PASSWORD=${value}`],
        Command: [value],
        Args: ['-p', value, value],
        Healthcheck: { Test: ['CMD', value] },
        Mounts: [{ Type: 'volume', Target: '/d', VolumeOptions: { DriverConfig: { Options } } }],
      },
      LogDriver: { Name: 'splunk', Options },
    },
  })
}

const plain = parseServiceSpec({ Name: 'web', TaskTemplate: { ContainerSpec: { Image: 'web:1' } } })

t.test('no value that may be a credential survives, whatever it contains', async (t) => {
  for (const value of ['hunter2', 'a" -> "hunter2', 'a\nhunter2', 'a": hunter2', '" to "hunter2']) {
    const spec = specWith(value)
    for (const other of [plain, specWith('other')]) {
      for (const [from, to] of [
        [spec, other],
        [other, spec],
      ] as const) {
        const warnings = protectionWarnings(from, to)
        const texts = [...redactDifferences(serviceDifferences(from, to)), ...warnings]
        t.notMatch(texts.join('\n'), 'hunter2')
      }
    }
  }
})

t.test('a hidden field is still named, and an image keeps its value', async (t) => {
  const lines = redactDifferences(serviceDifferences(specWith('a'), specWith('b', 'web:2')))
  for (const line of [
    'Labels.own: changed',
    'TaskTemplate.ContainerSpec.Args: changed',
    'TaskTemplate.ContainerSpec.Env: PASSWORD',
    'TaskTemplate.ContainerSpec.Image: "web:1" -> "web:2"',
  ])
    t.equal(lines.filter((each) => each === line).length, 1, line)
})

t.test('the mode of a file is shown in octal', async (t) => {
  const [old, now] = [0o444, 0o400].map((Mode) => ({ Secrets: [{ File: { Mode } }] }))
  t.same(differences(old, now), ['Secrets[0].File.Mode: 0444 -> 0400'])
})

t.test('durations, sizes and CPUs are shown in their units, without rounding', async (t) => {
  const withLimits = (MemoryBytes, NanoCPUs, Delay) =>
    parseServiceSpec({
      Name: 'web',
      TaskTemplate: {
        ContainerSpec: { Image: 'web:1' },
        Resources: { Limits: { MemoryBytes, NanoCPUs } },
      },
      UpdateConfig: { Delay },
    })
  const before = withLimits(2 ** 30, 5e8, 5e9)
  t.same(redactDifferences(serviceDifferences(before, withLimits(1.5 * 2 ** 30, 2e9, 90e9))), [
    'TaskTemplate.Resources.Limits.MemoryBytes: 1GiB -> 1536MiB',
    'TaskTemplate.Resources.Limits.NanoCPUs: 0.5 CPUs -> 2 CPUs',
    'UpdateConfig.Delay: 5s -> 1m30s',
  ])
  t.equal(serviceDifferences(before, withLimits(2 ** 30 + 1, 5e8 + 1, 5e9 + 1)).length, 3)
})

t.test('the record of host paths is shown only if nothing else differs', async (t) => {
  const recorded = { ...plain, labels: { 'io.skep.host-paths': '{}' } }
  t.match(serviceDifferences(recorded, plain), [/host-paths/])
  t.same(serviceDifferences(recorded, { ...plain, labels: { own: '1' } }), [
    'Labels.own: none -> "1"',
  ])
})
