// Tests which secrets are valid alert targets, and the error messages for invalid targets.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { requestOf } from '../../../core/alert/request.ts'
import { encodeText } from '../../../core/base/text.ts'
import { alertTargetWarnings } from '../../../core/spec/alert-target.ts'
import { validateSecret, validateSecretChange } from '../../../core/spec/validate.ts'

function specOf(format: string, content: string | Uint8Array = 'https://h.example/s3cr3t') {
  const data = typeof content === 'string' ? encodeText(content) : content
  return { name: 'phone', labels: { 'skep.alert': format }, data }
}

t.test('the URLs of common notification services are accepted', async (t) => {
  for (const [format, url] of [
    ['ntfy', 'https://ntfy.sh/berlin-7f3a\n'],
    ['ntfy', '\ufeffhttps://:tk_abc@ntfy.lan:8443/a?auth=QQ\r\n'],
    ['webhook', 'http://[fd00::1]:8080'],
    ['alive', 'https://hc-ping.com/0b1c'],
    ['{"text":{{json .Message}}}', 'https://hooks.example/services/T/B/x'],
    ['[{{.Cluster}}] {{.Message}}', 'http://10.0.0.1/'],
    ['', 'no URL, and no target'],
  ] as const) {
    t.doesNotThrow(() => validateSecret(specOf(format, url)), url)
  }
})

t.test("invalid targets are rejected without revealing the secret's content", async (t) => {
  const noUrl = /secret phone has the label skep.alert, so it must contain one URL/
  const table: readonly (readonly [string, string | Uint8Array | undefined, RegExp])[] = [
    ['webhook', 'h.example/s3cr3t', noUrl],
    ['webhook', 'ftp://h.example/s3cr3t', noUrl],
    ['webhook', 'https://h.example/s3cr3t\nhttps://h.example/b', noUrl],
    ['webhook', 'https://h.example:99999/s3cr3t', noUrl],
    ['webhook', 'https://a:%zz@h.example/s3cr3t', noUrl],
    ['webhook', 'http://10.0.0.256/s3cr3t', noUrl],
    ['webhook', 'http://[1:2]/s3cr3t', noUrl],
    ['webhook', `https://h.example/${'s3cr3t'.repeat(400)}`, /2048 characters at most/],
    ['alive', Uint8Array.of(0xff, 0xe4, 1), noUrl],
    ['ntfy', 'https://s3cr3t.example/', /the URL of a topic/],
    ['teams', undefined, /must be ntfy, slack, webhook, alive, or a template/],
    ['{{.Message', undefined, /unclosed action/],
    ['{{if not .Urgent}}{{.Text}}{{end}}', undefined, /field Text.*a template can use .ID .State/],
    ['{"text":"{{.Message}}"}', undefined, /invalid JSON.*\{\{json .Message\}\}/],
    ['{{printf "%99999d" 1}}', undefined, /produces 99999 characters, but the limit is 32768/],
    [`{{.ID}}${' '.repeat(5_000)}`, undefined, /has 5007 characters, but the limit is 4096/],
  ]
  for (const [format, content, want] of table) {
    const error = t.throws(() => validateSecret(specOf(format, content)), want)
    t.notMatch(String(error), 's3cr3t')
  }
})

t.test("a workflow of Teams causes a warning, unless it has the manual's template", async (t) => {
  const manual = readFileSync(new URL('../../../docs/monitoring.md', import.meta.url), 'utf8')
  const [, template = ''] = /'skep\.alert=(.*AdaptiveCard.*)'/.exec(manual) ?? []
  for (const url of [
    'https://prod-1.westeurope.logic.azure.com:443/workflows/s3cr3t/triggers/manual/paths/invoke',
    'https://default1.2.environment.api.powerplatform.com/powerautomate/automations/s3cr3t',
  ]) {
    const [warning] = alertTargetWarnings(specOf('webhook', url))
    t.match(warning, 'phone looks like a workflow of Microsoft Teams')
    t.notMatch(warning, 's3cr3t')
    validateSecret(specOf(template, url))
    t.same(alertTargetWarnings(specOf(template, url)), [])
  }
  t.same(alertTargetWarnings(specOf('webhook', 'https://h.example/a.logic.azure.com')), [])
  const text = 'web.1 has failed: "a\\b"\nagent service logs web'
  const { headers, body = '' } = requestOf(template, {
    id: 'a',
    state: 'begun',
    cluster: 'berlin',
    subject: 'web.1',
    title: 'web.1 fails',
    sinceMs: 0,
    isUrgent: true,
    text,
    conditions: [],
  })
  t.equal(headers['Content-Type'], 'application/json')
  const content = { type: 'AdaptiveCard', body: [{ type: 'TextBlock', wrap: true, text }] }
  t.has(JSON.parse(body), {
    type: 'message',
    attachments: [{ contentType: 'application/vnd.microsoft.card.adaptive', content }],
  })
})

t.test("a label that is added later is checked against the secret's content", async (t) => {
  const after = specOf('webhook', '')
  t.throws(() => validateSecretChange('secret', specOf('', 'password'), after), /one URL/)
  t.doesNotThrow(() => validateSecretChange('secret', specOf(''), after))
})
