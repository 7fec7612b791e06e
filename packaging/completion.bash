# Completes onceflight's commands and flags, which it reads from the help. In zsh, load it after `bashcompinit`.
_onceflight() {
    local word=${COMP_WORDS[COMP_CWORD]} words
    if ((COMP_CWORD == 1)); then
        words='run proxy check inspect evict purge help'
    elif [[ $word == -* ]]; then
        words=$("${COMP_WORDS[0]}" help "${COMP_WORDS[1]}" 2>/dev/null | grep -o -- '--[a-z-]*' | sort -u)
    else
        words='run proxy check inspect evict purge'
        [[ ${COMP_WORDS[1]} == help ]] || { mapfile -t COMPREPLY < <(compgen -f -- "$word") && return; }
    fi
    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$word")
}
complete -F _onceflight onceflight
