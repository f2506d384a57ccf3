// Renders the login form and the button that logs out. Both reload the page, which discards the data
// of the previous session and keeps the screen that the URL names.

import { fetchJson, login, whyFailed } from './client.ts'
import { notLoggedIn, paths } from './protocol.ts'
import { type Content, h } from './tree.ts'
import { asSentence } from './words.ts'

export function loginScreen(redraw: () => void): Content {
  const reason = login.reason === notLoggedIn ? undefined : login.reason
  const onsubmit = (event: SubmitEvent): void => {
    event.preventDefault()
    const key = document.querySelector<HTMLInputElement>('#key')?.value
    fetchJson(paths.login, { body: { key } }).then(
      () => location.reload(),
      (error: unknown) => {
        login.reason = whyFailed(error)
        redraw()
      },
    )
  }
  return [
    h(
      'header',
      { key: 'login' },
      h('div', { class: 'bar' }, h('span', { class: 'product' }, 'Skep')),
    ),
    h(
      'main',
      { key: 'form' },
      h(
        'form',
        { class: 'login', onsubmit },
        h('h1', { class: 'head' }, 'Log in'),
        h('label', { for: 'key' }, 'Access key'),
        h('input', {
          id: 'key',
          type: 'password',
          autocomplete: 'current-password',
          required: true,
        }),
        h('p', { class: 'bad', role: 'alert' }, reason && asSentence(reason)),
        h('button', { type: 'submit' }, 'Log in'),
        h('p', {}, 'An administrator creates a key with ', h('code', {}, 'agent key create'), '.'),
      ),
    ),
  ]
}

export function logoutButton(): Content {
  const onclick = (): void => {
    fetchJson(paths.logout, { body: {} }).then(
      () => location.reload(),
      (error: unknown) => alert(`You are still logged in: ${whyFailed(error)}.`),
    )
  }
  return (
    login.isOffered &&
    h('button', { key: 'logout', class: 'logout', type: 'button', onclick }, 'Log out')
  )
}
