// Renders a command together with a button that copies it to the clipboard.

import { h, type Tree } from './tree.ts'
import type { View } from './view.ts'

export function copyableCommand({ local, set }: View, command: string): Tree {
  const onclick = async (event: Event & { readonly currentTarget: Element }): Promise<void> => {
    const isCopied = await copyText(command, event.currentTarget.previousElementSibling)
    set({ copied: { command, isCopied } })
  }
  const onblur = (): void => local.copied && set({ copied: undefined })
  const label =
    local.copied?.command !== command ? 'Copy' : local.copied.isCopied ? 'Copied' : 'Copy manually'
  return h(
    'span',
    { class: 'command' },
    h('code', {}, command),
    h('button', { class: 'copy', onclick, onblur }, label),
  )
}

/**
 * Copies text to the clipboard, and reports whether that succeeded. The Clipboard API does not
 * exist on plain HTTP (`--listen-addr`). In that case, this function selects the element that shows
 * the text and copies the selection. If that fails too, the text stays selected for the user to
 * copy.
 */
async function copyText(text: string, element: Element | null): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text)
    return true
  } catch {
    if (element === null) return false
    getSelection()?.selectAllChildren(element)
    return document.execCommand('copy')
  }
}
