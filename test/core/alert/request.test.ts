// Tests the requests that are sent to alert targets. As docs.ntfy.sh/publish and ntfy's
// server/util.go describe, ntfy decodes headers according to RFC 2047 and uses the body as the
// message.

import t from 'tap'
import { requestOf } from '../../../core/alert/request.ts'
import type { AlertMessage } from '../../../core/object/alert.ts'

const message: AlertMessage = {
  id: 'c-1',
  state: 'begun',
  cluster: 'berlin',
  subject: 'edge-3',
  sinceMs: 0,
  title: 'edge-3 is down',
  text: 'a "b"\\\n節',
  isUrgent: true,
  conditions: ['node:3'],
}

/**
 * Decodes each encoded word separately, and ignores the spaces between them (RFC 2047, section
 * 6.2).
 */
function decodeHeader(value = ''): string {
  return value.replace(/=\?UTF-8\?B\?([^?]*)\?=(?: (?==\?))?/gi, (_, data) =>
    Buffer.from(data, 'base64').toString(),
  )
}

t.test("a task's output cannot create a link or a mention in Slack or Mattermost", async (t) => {
  const text = '<!channel> <https://a.example|b> & @here a@b.example'
  t.same(JSON.parse(requestOf('slack', { ...message, text }).body ?? ''), {
    text: '&lt;!channel&gt; &lt;https://a.example|b&gt; &amp; @\u200bhere a@b.example',
  })
})

t.test('ntfy receives a title, the message, and a high priority for urgent problems', async (t) => {
  const headers = {
    'Content-Type': 'text/plain; charset=utf-8',
    'X-Title': 'berlin: edge-3 is down',
  }
  const want = { method: 'POST', headers, body: message.text }
  t.same(requestOf('ntfy', message), { ...want, headers: { ...headers, 'X-Priority': 'high' } })
  t.same(requestOf('ntfy', { ...message, isUrgent: false }), want)
})

t.test(
  'a title with any characters is encoded as one ASCII line that ntfy can decode',
  async (t) => {
    for (const [cluster, want = cluster] of [
      ['Köln'],
      ['東京'.repeat(20)],
      ['😀'.repeat(30)],
      ['=?UTF-8?B?YQ==?='],
      ['a\r\nX-Actions: b', 'a  X-Actions: b'],
    ] as const) {
      const title = requestOf('ntfy', { ...message, cluster }).headers['X-Title'] ?? ''
      t.match(title, /^[ -~]+$/)
      t.ok(title.split(' ').every((word) => word.length <= 75))
      t.equal(decodeHeader(title), `${want}: edge-3 is down`)
    }
  },
)

t.test(
  'a webhook receives JSON, a template target the rendered text, and a heartbeat target a GET',
  async (t) => {
    t.same(JSON.parse(requestOf('webhook', message).body ?? ''), {
      id: 'c-1',
      state: 'begun',
      status: 'firing',
      subject: 'edge-3',
      message: message.text,
      cluster: 'berlin',
      since: '1970-01-01T00:00:00Z',
      urgent: true,
      title: 'edge-3 is down',
      conditions: ['node:3'],
    })
    t.same(requestOf('{"text":{{json .Message}}}', message), {
      method: 'POST',
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify({ text: message.text }),
    })
    t.match(requestOf('[{{.Cluster}}] {{if .Urgent}}!{{end}}{{.Title}}', message), {
      headers: { 'Content-Type': /^text\/plain/ },
      body: '[berlin] !edge-3 is down',
    })
    const resolved = requestOf('webhook', { ...message, state: 'over' }).body ?? ''
    t.has(JSON.parse(resolved), { state: 'over', status: 'resolved' })
    t.same(requestOf('alive', message), { method: 'GET', headers: {} })
  },
)
