exp(1000 * (coalesce({now} + timestampdiff(MICROSECOND, now(6), sysdate(6)) >= :till, false)
    OR concat(@@global.read_only) NOT IN ('0', 'OFF')))
