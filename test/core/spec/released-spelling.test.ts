// Tests that labels accept every unit of a duration, but are stored in a form that 2ebe45ec can read.

import t from 'tap'
import { notADuration } from '../../../core/base/time.ts'
import { ingressLabelFaults } from '../../../core/object/ingress-labels.ts'
import { labelsWhere } from '../../../core/spec/label-table.ts'
import { serviceLabelFault } from '../../../core/spec/own-labels.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { retentionNotes } from '../../../core/spec/storage-rules.ts'

function specWith(labels: Readonly<Record<string, string>>) {
  const Labels = { 'skep.host': 'a.lan:80', 'skep.volume.copies': '2', ...labels }
  const Mounts = [{ Type: 'volume', Source: 'v', Target: '/v', VolumeOptions: { Labels } }]
  const ContainerSpec = { Image: 'app', Labels, Mounts }
  return parseServiceSpec({ Name: 'app', Labels, TaskTemplate: { ContainerSpec } })
}

function faultOf(label: string, value: string): string | undefined {
  const spec = specWith({ [label]: value })
  return ingressLabelFaults(spec.labels)[0] ?? serviceLabelFault(spec, label)
}

/** These are found by their behaviour, so that a new label cannot be forgotten. */
const durationLabels = labelsWhere(({ places }) => places.includes('service')).filter(
  (label) => faultOf(label, '0m54s') === undefined && faultOf(label, '54x') !== undefined,
)

t.test('every label with a duration takes days, and stores them in released units', async (t) => {
  t.ok(durationLabels.length >= 7, durationLabels.join(' '))
  for (const label of durationLabels) {
    t.equal(faultOf(label, '0.000625d'), undefined, label)
    const { labels, task } = specWith({ [label]: '0.000625d' })
    const places = [labels, task.container.labels, task.container.mounts?.[0]?.volume?.labels]
    for (const each of places) t.match(each?.[label], /^54s?$/, label)
    t.match(faultOf(label, '54x'), notADuration('54x'), label)
  }
})

t.test('only a value that 2ebe45ec cannot read is rewritten', async (t) => {
  const cases: readonly (readonly [string, string, string?])[] = [
    ['skep.volume.interval', '90m'],
    ['skep.volume.interval', '1d', '24h'],
    ['skep.volume.pause', 'stop'],
    ['skep.ingress.idle-timeout', '1w', '168h'],
    ['skep.host.hsts', '180d includeSubDomains preload'],
    ['skep.host.hsts', '9999y'],
    ['skep.host.hsts', 'max-age=1y30d; preload', 'max-age=34128000; preload'],
    ['skep.backup.keep', '7d 4w 6m'],
    ['skep.backup.keep', '7d,6mo 2y', '7d,6m 2y'],
    ['other', '1d'],
  ]
  for (const [label, value, stored = value] of cases) {
    t.equal(specWith({ [label]: value }).labels[label], stored, `${label}=${value}`)
    if (label !== 'other') t.equal(faultOf(label, value), undefined)
  }
})

t.test('a new retention with months is spelled out once', async (t) => {
  const spec = specWith({ 'skep.backup.keep': '3 7d 6m' })
  t.strictSame(retentionNotes(spec), [
    'Service app keeps these backups: 3 latest, 7 daily, 6 monthly.',
  ])
  t.strictSame(retentionNotes(spec, spec), [])
})
