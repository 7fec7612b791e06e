// onceflight for C++17: classes over onceflight.h, header only.
//
//     onceflight::Table table(onceflight::Options().completed_ttl(500ms));
//     auto answer = table.run("key", [] { return fetch(); });   // at most one caller of "key" fetches
//     use(answer.body());
//
// Objects free what they own: a Lead that is destroyed before it is settled abandons its flight, and a Table closes. You may
// destroy them in any order. Many threads may use a Table, a Queue, Sessions or a Response at once, but only one a Lead.
// Failing calls throw onceflight::Error. In the child of a fork, inherited objects throw ONCEFLIGHT_E_FORKED.
//
// With -fno-exceptions, each call that can fail returns an Expected, which has the value or the Error. A constructor can't, and
// ends the process: use `create` where it may fail.
#ifndef ONCEFLIGHT_HPP
#define ONCEFLIGHT_HPP

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <functional>
#include <memory>
#include <new>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <type_traits>
#include <typeinfo>
#include <utility>
#include <variant>
#include <vector>

#include "onceflight.h"

// FAIL leaves a function with an error. TRY does so if a call has failed, and LET otherwise names its value.
#if defined(__cpp_exceptions) || defined(__EXCEPTIONS) || defined(_CPPUNWIND)
#define ONCEFLIGHT_EXCEPTIONS 1
#define ONCEFLIGHT_FAIL(...) throw __VA_ARGS__
#define ONCEFLIGHT_TRY(...) __VA_ARGS__
#define ONCEFLIGHT_LET(name, ...) auto name = __VA_ARGS__
#else
#define ONCEFLIGHT_EXCEPTIONS 0
#define ONCEFLIGHT_FAIL(...) return __VA_ARGS__
#define ONCEFLIGHT_TRY(...) \
    if (const auto tried = __VA_ARGS__; !tried) \
    return tried.error()
#define ONCEFLIGHT_LET(name, ...) \
    auto name##_or_error = __VA_ARGS__; \
    if (!name##_or_error) \
        return name##_or_error.error(); \
    auto name = *std::move(name##_or_error)
#endif

namespace onceflight {

// Its functions have other types, and one program may have files of both kinds.
#if !ONCEFLIGHT_EXCEPTIONS
inline namespace without_exceptions {
#endif

using std::chrono::milliseconds;

/// No limit in time.
inline constexpr milliseconds forever = milliseconds::max();

/// Why a call has failed. Its code is one of ONCEFLIGHT_E_*, and its text has the detail.
class Error : public std::runtime_error {
public:
    Error(std::int32_t code, const std::string &detail) : std::runtime_error(detail), code_(code) {}

    [[nodiscard]] std::int32_t code() const noexcept { return code_; }
    [[nodiscard]] const char *name() const noexcept { return onceflight_err_name(code_); }

private:
    std::int32_t code_;
};

namespace detail {

/// For code that can't return an error.
[[noreturn]] inline void raise(const Error &error)
{
#if ONCEFLIGHT_EXCEPTIONS
    throw error;
#else
    std::fprintf(stderr, "onceflight: %s\n", error.what());
    std::abort();
#endif
}

} // namespace detail

/// A value, or the error in its place, as in C++23's std::expected. To ask an error for its value throws it, or ends a process
/// that has no exceptions.
template <typename T>
class [[nodiscard]] Expected {
public:
    using value_type = T;

    template <typename Value = T, typename = std::enable_if_t<std::is_convertible_v<Value, T> &&
                                                              !std::is_base_of_v<Error, std::decay_t<Value>> &&
                                                              !std::is_same_v<Expected, std::decay_t<Value>>>>
    Expected(Value &&value) : state_(std::in_place_index<0>, std::forward<Value>(value))
    {
    }
    Expected(Error error) : state_(std::in_place_index<1>, std::move(error)) {}

    [[nodiscard]] bool has_value() const noexcept { return state_.index() == 0; }
    [[nodiscard]] explicit operator bool() const noexcept { return has_value(); }
    /// Only without a value.
    [[nodiscard]] const Error &error() const { return std::get<1>(state_); }

    [[nodiscard]] T &value() & { return of(state_); }
    [[nodiscard]] const T &value() const & { return of(state_); }
    [[nodiscard]] T value() && { return std::move(of(state_)); }
    [[nodiscard]] T &operator*() & { return of(state_); }
    [[nodiscard]] const T &operator*() const & { return of(state_); }
    [[nodiscard]] T operator*() && { return std::move(of(state_)); }
    [[nodiscard]] T *operator->() { return std::addressof(of(state_)); }
    [[nodiscard]] const T *operator->() const { return std::addressof(of(state_)); }

private:
    template <typename State>
    static auto &of(State &state)
    {
        if (state.index() != 0)
            detail::raise(std::get<1>(state));
        return std::get<0>(state);
    }

    std::variant<T, Error> state_;
};

template <>
class [[nodiscard]] Expected<void> {
public:
    using value_type = void;

    Expected() noexcept = default;
    Expected(Error error) : error_(std::move(error)) {}

    [[nodiscard]] bool has_value() const noexcept { return !error_; }
    [[nodiscard]] explicit operator bool() const noexcept { return has_value(); }
    /// Only without a value.
    [[nodiscard]] const Error &error() const { return error_.value(); }

    void value() const
    {
        if (error_)
            detail::raise(*error_);
    }
    void operator*() const { value(); }

private:
    std::optional<Error> error_;
};

/// What a call returns that can fail: its value; without exceptions an Expected.
template <typename T>
using Fallible = std::conditional_t<ONCEFLIGHT_EXCEPTIONS, T, Expected<T>>;

namespace detail {

/// The value of a call, for a constructor.
template <typename T>
T must(Fallible<T> &&result)
{
#if ONCEFLIGHT_EXCEPTIONS
    return std::move(result);
#else
    return *std::move(result);
#endif
}

/// Setters return their object. So without exceptions the first error waits until the object is used.
class Setters {
public:
#if ONCEFLIGHT_EXCEPTIONS
    [[noreturn]] void refuse(const Error &error) { throw error; }
    void check() const noexcept {}
#else
    void refuse(const Error &error)
    {
        if (first_)
            first_ = error;
    }
    Expected<void> check() const { return first_; }

private:
    Expected<void> first_;
#endif
};

inline std::string last_error(std::int32_t code)
{
    std::size_t size = 0;
    onceflight_last_error(nullptr, &size);
    std::string text(size, '\0');
    if (size <= 1 || onceflight_last_error(text.data(), &size) != ONCEFLIGHT_OK)
        return onceflight_strerror(code);
    text.resize(size - 1);
    return text;
}

/// Fails if the code is an error.
inline Fallible<void> check(std::int32_t code)
{
    if (code < 0)
        ONCEFLIGHT_FAIL(Error(code, last_error(code)));
    return Fallible<void>();
}

/// Returns the same time in milliseconds, which the standard's conversion does only if they are few enough.
template <typename Time>
constexpr milliseconds exact(const Time &time)
{
    using Milliseconds = std::chrono::duration<long double, std::milli>;
    if (time == (Time::max)())
        return forever;
    if (Milliseconds(time) >= Milliseconds(forever) || Milliseconds(time) < Milliseconds((milliseconds::min)()))
#if ONCEFLIGHT_EXCEPTIONS
        throw Error(ONCEFLIGHT_E_INVALID, "this duration has too many milliseconds: for no limit, use onceflight::forever");
#else
        return time < Time::zero() ? (milliseconds::min)() : forever;
#endif
    return time;
}

inline const std::uint8_t *bytes(std::string_view view) noexcept
{
    return reinterpret_cast<const std::uint8_t *>(view.data());
}

inline std::vector<onceflight_slice> slices(const std::vector<std::string_view> &views)
{
    std::vector<onceflight_slice> slices;
    slices.reserve(views.size());
    for (const auto view : views)
        slices.push_back({bytes(view), view.size()});
    return slices;
}

/// A copy of any bytes, so that a request owns them.
struct Owned : std::string {
    Owned() = default;
    Owned(std::string &&bytes) noexcept : std::string(std::move(bytes)) {}
    template <typename Bytes, typename = std::enable_if_t<std::is_convertible_v<const Bytes &, std::string_view>>>
    Owned(const Bytes &bytes) : std::string(std::string_view(bytes))
    {
    }
};

/// Returns nothing for NULL.
inline std::optional<std::string_view> view(const onceflight_slice &slice) noexcept
{
    if (slice.data == nullptr)
        return std::nullopt;
    return std::string_view(reinterpret_cast<const char *>(slice.data), slice.len);
}

/// Returns the time that is left, for C. If it is up, that is 0.
inline std::uint64_t count(milliseconds left) noexcept
{
    if (left == forever)
        return ONCEFLIGHT_FOREVER;
    return left.count() < 0 ? 0 : static_cast<std::uint64_t>(left.count());
}

inline Error negative()
{
    return Error(ONCEFLIGHT_E_INVALID, "this duration is negative");
}

/// `count` of a time that can't be up.
inline Fallible<std::uint64_t> positive(milliseconds time)
{
    if (time.count() < 0)
        ONCEFLIGHT_FAIL(negative());
    return count(time);
}

/// Its address stands for a type. Not constant: linkers may merge constants.
template <typename T>
inline char type_mark = 0;

/// A type. Each plugin may have a mark of its own, so the names are compared too, unless a module was compiled without them.
struct Type {
    template <typename T>
    static Type of() noexcept
    {
#if defined(__cpp_rtti) || defined(__GXX_RTTI) || defined(_CPPRTTI)
        return {&type_mark<T>, &typeid(T)};
#else
        return {&type_mark<T>, nullptr};
#endif
    }
    bool operator==(const Type &other) const noexcept
    {
        return mark == other.mark || (info != nullptr && other.info != nullptr && *info == *other.info);
    }

    const char *mark;
    const std::type_info *info;
};

/// What run settles with if the work made an object, or has failed.
struct Shared {
    static const Shared *in(const onceflight_response *response) noexcept
    {
        return static_cast<const Shared *>(onceflight_response_object(response));
    }

    template <typename T>
    static std::unique_ptr<Shared> of(std::shared_ptr<const T> object)
    {
        return std::make_unique<Shared>(Shared{Type::of<T>(), std::move(object)});
    }
    static void destroy(void *owned) { delete static_cast<Shared *>(owned); }

    /// Empty if the response has no object of that type.
    template <typename T>
    static std::shared_ptr<const T> get(const onceflight_response *response) noexcept
    {
        const auto *shared = in(response);
        return shared && shared->type == Type::of<T>() ? std::static_pointer_cast<const T>(shared->object) : nullptr;
    }

    Type type;
    std::shared_ptr<const void> object;
};

/// What the followers get of work that has failed.
using Failure = std::conditional_t<ONCEFLIGHT_EXCEPTIONS, std::exception_ptr, Error>;

template <auto Free>
struct Deleter {
    template <typename T>
    void operator()(T *handle) const noexcept
    {
        Free(handle);
    }
};

} // namespace detail

/// A time in milliseconds, made of any duration that has whole ones. The longest of its type, such as
/// std::chrono::hours::max(), is `forever`. One that doesn't fit throws ONCEFLIGHT_E_INVALID; without exceptions
/// it is `forever`, too.
class Duration : public milliseconds {
public:
    constexpr Duration() noexcept : milliseconds(0) {}
    template <typename Rep, typename Period,
              typename = std::enable_if_t<std::is_convertible_v<std::chrono::duration<Rep, Period>, milliseconds>>>
    constexpr Duration(const std::chrono::duration<Rep, Period> &time) : milliseconds(detail::exact(time))
    {
    }
};

/// What happens to the followers when a leader cancels.
enum class OnCancel : std::uint64_t { promote = ONCEFLIGHT_PROMOTE, fail_all = ONCEFLIGHT_FAIL_ALL };

/// What happens to a flight when its leader is lost.
enum class OnLeaseExpired : std::uint64_t { take_over = ONCEFLIGHT_TAKE_OVER, hold = ONCEFLIGHT_HOLD };

/// The options of a table. onceflight.h has the defaults.
class Options : detail::Setters {
public:
    Options() : handle_(onceflight_options_new()) {}
    Options(const Options &other) : Setters(other), handle_(onceflight_options_new())
    {
        for (const auto &[setter, value] : other.chosen_)
            set(setter, value);
    }
    Options(Options &&) noexcept = default;
    Options &operator=(Options other) noexcept
    {
        std::swap(handle_, other.handle_);
        std::swap(chosen_, other.chosen_);
        Setters::operator=(other);
        return *this;
    }
    ~Options() = default;

    Options &completed_ttl(Duration ttl) { return set(onceflight_options_set_completed_ttl_ms, ttl); }
    /// For so long after its ttl, callers get the old result at once while one of them makes a new one.
    Options &stale_for(Duration time) { return set(onceflight_options_set_stale_for_ms, time); }
    /// The same for so long before the end of its ttl.
    Options &renew_before(Duration time) { return set(onceflight_options_set_renew_before_ms, time); }
    Options &lease(Duration lease) { return set(onceflight_options_set_lease_ms, lease); }
    Options &heartbeat(bool on) { return set(onceflight_options_set_heartbeat, on ? 1 : 0); }
    Options &max_lead(Duration time) { return set(onceflight_options_set_max_lead_ms, time); }
    Options &store_timeout(Duration time) { return set(onceflight_options_set_store_timeout_ms, time); }
    Options &open_timeout(Duration time) { return set(onceflight_options_set_open_timeout_ms, time); }
    Options &open_late(bool on = true) { return set(onceflight_options_set_open_late, on ? 1 : 0); }
    Options &offer(Duration time) { return set(onceflight_options_set_offer_ms, time); }
    Options &log_wait_after(Duration time) { return set(onceflight_options_set_log_wait_after_ms, time); }
    Options &max_in_flight(std::uint64_t keys) { return set(onceflight_options_set_max_in_flight, keys); }
    Options &max_waiters(std::uint64_t waiters) { return set(onceflight_options_set_max_waiters, waiters); }
    Options &max_completed(std::uint64_t entries) { return set(onceflight_options_set_max_completed, entries); }
    /// An object that run shares counts as a few bytes, whatever its size: limit those by max_completed.
    Options &max_completed_bytes(std::uint64_t bytes) { return set(onceflight_options_set_max_completed_bytes, bytes); }
    Options &max_key_len(std::uint64_t bytes) { return set(onceflight_options_set_max_key_len, bytes); }
    Options &max_response_len(std::uint64_t bytes) { return set(onceflight_options_set_max_response_len, bytes); }
    Options &on_cancel(OnCancel policy) { return set(onceflight_options_set_on_cancel, static_cast<std::uint64_t>(policy)); }
    /// Work that may have happened is never repeated, as money wants it: callers get Unknown until somebody has decided.
    Options &at_most_once(bool on = true)
    {
        return set(onceflight_options_set_at_most_once, on ? 1 : 0);
    }
    Options &on_lease_expired(OnLeaseExpired policy)
    {
        return set(onceflight_options_set_on_lease_expired, static_cast<std::uint64_t>(policy));
    }

    [[nodiscard]] const onceflight_options *get() const noexcept { return handle_.get(); }

private:
    friend class Table;
    using Setter = std::int32_t (*)(onceflight_options *, std::uint64_t);

    Options &set(Setter setter, std::uint64_t value)
    {
        if (const auto code = setter(handle_.get(), value); code < 0)
            refuse(Error(code, detail::last_error(code)));
        chosen_.emplace_back(setter, value);
        return *this;
    }
    Options &set(Setter setter, Duration time)
    {
        if (time.count() < 0)
            refuse(detail::negative());
        return set(setter, detail::count(time));
    }

    std::unique_ptr<onceflight_options, detail::Deleter<onceflight_options_free>> handle_;
    std::vector<std::pair<Setter, std::uint64_t>> chosen_; // for copies
};

/// A response, which never changes. Copies share its bytes.
class Response {
public:
    Response() noexcept = default;
    /// Takes ownership of a response that a C function returned.
    explicit Response(onceflight_response *owned) noexcept : handle_(owned) {}
    Response(const Response &other) : handle_(onceflight_response_retain(other.get())) {}
    Response(Response &&) noexcept = default;
    Response &operator=(Response other) noexcept
    {
        handle_ = std::move(other.handle_);
        return *this;
    }
    ~Response() = default;

    [[nodiscard]] explicit operator bool() const noexcept { return handle_ != nullptr; }
    [[nodiscard]] std::int32_t status() const noexcept { return onceflight_response_status(get()); }
    /// Valid as long as a copy of this response exists.
    [[nodiscard]] std::string_view body() const & noexcept
    {
        return {reinterpret_cast<const char *>(onceflight_response_data(get())), onceflight_response_len(get())};
    }
    /// Of a response that nobody has: the bytes themselves.
    [[nodiscard]] std::string body() && { return std::string(static_cast<const Response &>(*this).body()); }
    [[nodiscard]] const onceflight_response *get() const noexcept { return handle_.get(); }

private:
    std::unique_ptr<onceflight_response, detail::Deleter<onceflight_response_free>> handle_;
};

/// A key, with a lease, a ttl and a timeout of its own.
struct Request {
    template <typename Key, typename = std::enable_if_t<std::is_convertible_v<const Key &, std::string_view>>>
    Request(const Key &bytes) : key(bytes) // a key alone is a request
    {
    }
    Request(std::string &&bytes) noexcept : key(std::move(bytes)) {}

    detail::Owned key;
    std::optional<detail::Owned> fingerprint; ///< tells payloads apart
    Duration timeout = forever;
    std::optional<Duration> lease; ///< the table's own, if absent
    std::optional<Duration> ttl;   ///< the table's own, if absent
    bool same_thread = false;          ///< this thread settles the lead, so that deadlocks are found
    bool recover = false;              ///< may lead although an earlier attempt may have had an effect

    [[nodiscard]] onceflight_request raw() const noexcept
    {
        onceflight_request raw = ONCEFLIGHT_REQUEST_INIT;
        raw.key = detail::bytes(key);
        raw.key_len = key.size();
        if (fingerprint) {
            raw.fingerprint = detail::bytes(*fingerprint);
            raw.fingerprint_len = fingerprint->size();
        }
        raw.timeout_ms = detail::count(timeout);
        raw.lease_ms = lease ? detail::count(*lease) : ONCEFLIGHT_DEFAULT;
        raw.ttl_ms = ttl ? detail::count(*ttl) : ONCEFLIGHT_DEFAULT;
        raw.flags = (same_thread ? std::uint32_t{ONCEFLIGHT_SAME_THREAD} : 0U) |
                    (recover ? std::uint32_t{ONCEFLIGHT_RECOVER} : 0U);
        return raw;
    }
};

/// The right to settle a flight. If it is destroyed before that, the lead is abandoned: the work may have had an
/// effect.
class Lead {
public:
    Lead() noexcept = default;
    Lead(Lead &&other) noexcept : table_(std::move(other.table_)), id_(std::exchange(other.id_, 0)) {}
    Lead &operator=(Lead &&other) noexcept
    {
        Lead taken(std::move(other));
        std::swap(table_, taken.table_);
        std::swap(id_, taken.id_);
        return *this;
    }
    ~Lead()
    {
        if (id_ != 0)
            onceflight_abandon(table_.get(), id_);
    }

    /// Whether it still has to be settled.
    [[nodiscard]] explicit operator bool() const noexcept { return id_ != 0; }
    [[nodiscard]] onceflight_lead id() const noexcept { return id_; }

    /// Gives the response to all followers, and keeps it for the table's ttl. If the response is too large, the lead isn't
    /// settled.
    Fallible<void> complete(std::int32_t status, std::string_view body)
    {
        return settled(onceflight_complete(table_.get(), id_, status, detail::bytes(body), body.size()));
    }
    /// The same. Returns how many callers of this process waited for the response.
    Fallible<std::uint64_t> complete_counted(std::int32_t status, std::string_view body)
    {
        std::uint64_t followers = 0;
        const auto code = onceflight_complete_counted(table_.get(), id_, status, detail::bytes(body), body.size(), &followers);
        ONCEFLIGHT_TRY(settled(code));
        return followers;
    }
    /// The same with a ttl of its own. 0: only the followers get the response.
    Fallible<void> complete_for(std::int32_t status, std::string_view body, Duration ttl)
    {
        return settled(onceflight_complete_for(table_.get(), id_, status, detail::bytes(body), body.size(), detail::count(ttl)));
    }
    /// The work was done, but its response can't be kept: all other callers get ONCEFLIGHT_E_NOT_KEPT.
    Fallible<void> complete_unkept(std::int32_t status)
    {
        return settled(onceflight_complete_unkept(table_.get(), id_, status));
    }
    /// The work had no effect: the first follower in line leads.
    Fallible<void> cancel() { return settled(onceflight_cancel(table_.get(), id_)); }
    /// The work had no effect. The callers that wait in this process get this response, which isn't kept.
    Fallible<void> cancel_with(std::int32_t status, std::string_view body)
    {
        return settled(onceflight_cancel_with(table_.get(), id_, status, detail::bytes(body), body.size()));
    }
    /// The work may have had an effect: the first follower in line leads, or nobody does, by the table's policy.
    Fallible<void> abandon() { return settled(onceflight_abandon(table_.get(), id_)); }
    /// The work may have had an effect. The callers that wait in this process get this response, which isn't kept.
    Fallible<void> abandon_with(std::int32_t status, std::string_view body)
    {
        return settled(onceflight_abandon_with(table_.get(), id_, status, detail::bytes(body), body.size()));
    }
    /// The response isn't for others: all followers do their own work.
    Fallible<void> decline() { return settled(onceflight_decline(table_.get(), id_)); }

    /// How many callers of this process wait for the outcome.
    [[nodiscard]] std::uint64_t followers() const noexcept { return onceflight_followers(table_.get(), id_); }

    Fallible<void> renew(Duration lease) { return detail::check(onceflight_renew(table_.get(), id_, detail::count(lease))); }
    Fallible<void> checkpoint(std::string_view bytes)
    {
        return detail::check(onceflight_checkpoint(table_.get(), id_, detail::bytes(bytes), bytes.size()));
    }

    /// Says what went wrong. The next attempt gets it by last_failure, and operators by onceflight inspect.
    Fallible<void> set_failure(std::string_view text)
    {
        return detail::check(onceflight_set_failure(table_.get(), id_, detail::bytes(text), text.size()));
    }
    /// Returns what the last attempt said by set_failure. Empty: nothing.
    [[nodiscard]] Fallible<Response> last_failure() const
    {
        onceflight_response *text = nullptr;
        ONCEFLIGHT_TRY(detail::check(onceflight_last_failure(table_.get(), id_, &text)));
        return Response(text);
    }

    struct Details {
        std::uint64_t fence;   ///< grows with every leader of the key
        std::uint32_t attempt; ///< 1 for the first leader of a flight
        Response checkpoint;   ///< empty if there is none
    };
    [[nodiscard]] Fallible<Details> details() const
    {
        onceflight_lead_info info = ONCEFLIGHT_LEAD_INFO_INIT;
        ONCEFLIGHT_TRY(detail::check(onceflight_lead_details(table_.get(), id_, &info)));
        return Details{info.fence, info.attempt, Response(info.checkpoint)};
    }

private:
    friend class Table;
    friend class Queue;
    using Handle = std::shared_ptr<onceflight_table>;

    Lead(Handle table, onceflight_lead id) : table_(id == 0 ? nullptr : std::move(table)), id_(id) {}

    /// A lead that is over must not be abandoned.
    std::int32_t noted(std::int32_t code) noexcept
    {
        if (code == ONCEFLIGHT_OK || code == ONCEFLIGHT_E_STALE)
            id_ = 0;
        return code;
    }
    Fallible<void> settled(std::int32_t code) { return detail::check(noted(code)); }

    Handle table_;
    onceflight_lead id_ = 0;
};

/// The outcome of a begin, or of a wait on a queue.
class Outcome {
public:
    [[nodiscard]] bool leads() const noexcept { return code_ == ONCEFLIGHT_LEAD; }
    [[nodiscard]] bool shared() const noexcept { return code_ == ONCEFLIGHT_SHARED; }
    [[nodiscard]] bool replayed() const noexcept { return code_ == ONCEFLIGHT_REPLAYED; }
    [[nodiscard]] bool pending() const noexcept { return code_ == ONCEFLIGHT_PENDING; }
    [[nodiscard]] bool bypassed() const noexcept { return code_ == ONCEFLIGHT_BYPASS; }
    /// Only of an event: a begin itself fails.
    [[nodiscard]] bool failed() const noexcept { return code_ < 0; }
    /// ONCEFLIGHT_LEAD and so on, or ONCEFLIGHT_E_*.
    [[nodiscard]] std::int32_t code() const noexcept { return code_; }

    /// Empty unless leads(). Move it out to keep it.
    [[nodiscard]] Lead &lead() noexcept { return lead_; }
    /// Empty unless shared() or replayed().
    [[nodiscard]] const Response &response() const & noexcept { return response_; }
    [[nodiscard]] Response response() && noexcept { return std::move(response_); }

private:
    friend class Table;
    friend class Queue;
    friend struct Event;

    Outcome(std::int32_t code, Lead lead, onceflight_response *response)
        : code_(code), lead_(std::move(lead)), response_(response)
    {
    }

    std::int32_t code_;
    Lead lead_;
    Response response_;
};

/// A result in bytes, with a status that the program chooses.
struct Body {
    std::int32_t status = 0;
    std::string data;
};

/// How a caller of run got its result.
enum class Role {
    led,        ///< it did the work, and the followers have its result, if that is kept()
    shared,     ///< it waited for the caller that did the work
    replayed,   ///< the result was kept from earlier
    bypassed,   ///< the leader declined, so it did its own work
    overtaken,  ///< it did the work, but another leader had taken over, whose result the followers have
    unrecorded, ///< it did the work, and the store didn't take it yet: another process may do it again
};

/// Over a store: the work of another caller threw an exception, whose text this has. There, run threw
/// the exception itself. The code is ONCEFLIGHT_E_UNKNOWN, since the work may have had an effect.
class WorkFailed : public Error {
public:
    explicit WorkFailed(std::string_view text) : Error(ONCEFLIGHT_E_UNKNOWN, std::string(text)) {}
};

/// How a call of run went, whatever the work returned.
class Ran {
public:
    [[nodiscard]] Role role() const noexcept { return role_; }
    /// False: the result was too large, so only this caller has it. Over a store all other callers get
    /// ONCEFLIGHT_E_NOT_KEPT, and nobody does the work again. In memory they do their own work.
    [[nodiscard]] bool kept() const noexcept { return kept_; }
    /// How many callers of this process waited for the result of this one.
    [[nodiscard]] std::uint64_t followers() const noexcept { return followers_; }

private:
    friend class Table;
    friend class Sessions;
    Ran(Role role) noexcept : role_(role) {}

    Role role_;
    bool kept_ = true;
    std::uint64_t followers_ = 0;
};

/// What run returns if the work made bytes.
class Answer : public Ran {
public:
    [[nodiscard]] std::int32_t status() const noexcept
    {
        const auto *own = std::get_if<Body>(&value_);
        return own ? own->status : std::get<Response>(value_).status();
    }
    /// Valid as long as this answer exists.
    [[nodiscard]] std::string_view body() const & noexcept
    {
        const auto *own = std::get_if<Body>(&value_);
        return own ? std::string_view(own->data) : std::get<Response>(value_).body();
    }
    /// Of an answer that nobody has: the bytes themselves.
    [[nodiscard]] std::string body() && { return std::string(static_cast<const Answer &>(*this).body()); }

private:
    friend class Table;
    friend class Sessions;
    Answer(Ran ran, std::variant<Body, Response> value) : Ran(ran), value_(std::move(value)) {}

    std::variant<Body, Response> value_;
};

namespace detail {

template <typename T, typename = void>
struct is_range : std::false_type {};
template <typename T>
struct is_range<T, std::void_t<decltype(std::begin(std::declval<const T &>()))>> : std::true_type {};

} // namespace detail

/// What run returns if the work made any other object. All callers share that object, and it lives as long as one of
/// them needs it, or the table keeps it. A thread of the table may destroy it. A program that ends by exit, or by the end of
/// main, waits for that, but no longer than 8 seconds. Make the statics that the destructor uses before the table.
template <typename T>
class Result : public Ran {
public:
    /// Valid as long as this result exists.
    [[nodiscard]] const T &operator*() const & noexcept { return *value_; }
    /// Of a result that nobody has. What can be looped over is copied, so that `for (auto &item : *table.run(...))` is safe. Keep
    /// the result in a variable to save the copy, or if the object has none.
    [[nodiscard]] std::conditional_t<detail::is_range<T>::value, T, const T &> operator*() const && { return *value_; }
    [[nodiscard]] const T *operator->() const noexcept { return value_.get(); }
    [[nodiscard]] const std::shared_ptr<const T> &share() const & noexcept { return value_; }
    [[nodiscard]] std::shared_ptr<const T> share() && noexcept { return std::move(value_); }

private:
    friend class Table;
    Result(Ran ran, std::shared_ptr<const T> value) : Ran(ran), value_(std::move(value)) {}

    std::shared_ptr<const T> value_;
};

namespace detail {

/// What the work of a run returns. It may take the lead.
template <typename Work, bool takes_lead = std::is_invocable_v<Work, Lead &>>
struct Returned : std::invoke_result<Work, Lead &> {};
template <typename Work>
struct Returned<Work, false> : std::invoke_result<Work> {};

/// The same if it hasn't failed.
template <typename T>
struct Unwrapped {
    using type = T;
};
template <typename T>
struct Unwrapped<Expected<T>> {
    using type = T;
};
template <typename Work>
using Made = typename Unwrapped<typename Returned<Work>::type>::type;

template <typename Work>
typename Returned<Work>::type call(Work &&work, Lead &lead)
{
    if constexpr (std::is_invocable_v<Work, Lead &>)
        return std::invoke(std::forward<Work>(work), lead);
    else
        return std::invoke(std::forward<Work>(work));
}

/// Calls the work, and makes a T of its value by `convert`. That gets a function, since the value may be one that can't be moved.
template <typename T, typename Work, typename Convert>
Fallible<T> make(Work &&work, Lead &lead, const Convert &convert)
{
    if constexpr (std::is_same_v<Made<Work>, typename Returned<Work>::type>) {
        return convert([&]() -> Made<Work> { return detail::call(std::forward<Work>(work), lead); });
    } else {
        auto result = detail::call(std::forward<Work>(work), lead);
        if (!result)
            ONCEFLIGHT_FAIL(result.error());
        return convert([&]() -> Made<Work> { return *std::move(result); });
    }
}

/// What converts to text and to numbers, as a JSON value does, is an object.
template <typename T>
inline constexpr bool is_bytes = std::is_convertible_v<T, Body> || std::is_convertible_v<T, std::string_view> ||
                                 (std::is_convertible_v<T, std::string> && !std::is_convertible_v<T, double>);
template <typename Work>
using IfBytes = std::enable_if_t<is_bytes<Made<Work>>, int>;
template <typename Work>
using IfNothing = std::enable_if_t<std::is_void_v<Made<Work>>, int>;
template <typename Work>
using IfObject = std::enable_if_t<!is_bytes<Made<Work>> && !std::is_void_v<Made<Work>>, int>;
template <typename Work>
using ObjectOf = std::remove_cv_t<std::remove_reference_t<Made<Work>>>;

template <typename Bytes>
Body body_of(Bytes &&made)
{
    if constexpr (std::is_convertible_v<Bytes, Body>)
        return std::forward<Bytes>(made);
    else if constexpr (std::is_convertible_v<Bytes, std::string>)
        return {0, std::forward<Bytes>(made)};
    else
        return {0, std::string(std::string_view(std::forward<Bytes>(made)))};
}

} // namespace detail

/// For each key one caller does the work, and all other callers get its result.
class Table {
public:
    /// Makes a table in memory.
    Table() : Table(Options()) {}
    explicit Table(const Options &options) : Table(detail::must<Table>(create(options))) {}
    [[nodiscard]] static Fallible<Table> create(const Options &options = {})
    {
        onceflight_table *table = nullptr;
        ONCEFLIGHT_TRY(options.check());
        ONCEFLIGHT_TRY(detail::check(onceflight_table_new(options.get(), &table)));
        return Table(table, false);
    }

    /// Opens a table over a store: "sqlite:PATH" and so on. docs/stores.md lists the URLs.
    [[nodiscard]] static Fallible<Table> open(const std::string &url) { return open(url, Options()); }
    [[nodiscard]] static Fallible<Table> open(const std::string &url, const Options &options)
    {
        onceflight_table *table = nullptr;
        ONCEFLIGHT_TRY(options.check());
        ONCEFLIGHT_TRY(detail::check(onceflight_table_open(url.c_str(), options.get(), &table)));
        return Table(table, url != "memory:");
    }

    Table(Table &&) noexcept = default;
    Table &operator=(Table &&other) noexcept
    {
        Table taken(std::move(other));
        std::swap(handle_, taken.handle_);
        std::swap(stored_, taken.stored_);
        return *this;
    }
    /// Closes the table: all waits end with ONCEFLIGHT_E_CLOSED. Leads can still be settled.
    ~Table()
    {
        if (handle_)
            onceflight_table_close(handle_.get());
    }

    /// Leads, or waits for the response of the caller that leads, or returns one that was kept.
    [[nodiscard]] Fallible<Outcome> begin(const Request &request) const
    {
        onceflight_lead lead = 0;
        onceflight_response *response = nullptr;
        const onceflight_request raw = request.raw();
        const auto code = onceflight_begin_request(handle_.get(), &raw, &lead, &response);
        ONCEFLIGHT_TRY(detail::check(code));
        return Outcome(code, Lead(handle_, lead), response);
    }

    /// Calls the work, or waits for the caller that does; all get the one result. `work` is anything that can be called.
    /// `work(lead)` can ask which attempt it is, and what the last one failed with; the lead is empty if the leader declined
    /// to share.
    ///
    /// | the work returns | run returns |
    /// |-|-|
    /// | a Body, or text or bytes alone | an Answer |
    /// | nothing | an Answer with an empty body |
    /// | any other object, in memory only | a Result, through which all callers share that object. Of a reference, a copy |
    /// | an Expected of one of these | the same. Its error counts as if the work had thrown it |
    ///
    /// If the work throws, the callers that wait get the same exception object, as from a std::shared_future: catch it as const.
    /// Over a store, those in this process get WorkFailed. The next call of run does the work again, as
    /// the next attempt, unless the table holds. If another leader has taken over, the result is too large to share, or the
    /// store doesn't take it, the caller that did the work still gets it.
    ///
    /// Leave `caller` out: it is in the plugin, if any, that calls this. A plugin that shares an object or an exception stays
    /// loaded until the process ends, also after its dlclose.
    template <typename Work, detail::IfBytes<Work> = 0>
    [[nodiscard]] Fallible<Answer> run(Request request, Work &&work, const char *caller = __builtin_FILE()) const
    {
        return answer(std::move(request), caller, [&](Lead &lead) {
            return detail::make<Body>(std::forward<Work>(work), lead, [](auto value) { return detail::body_of(value()); });
        });
    }

    template <typename Work, detail::IfNothing<Work> = 0>
    Fallible<Answer> run(Request request, Work &&work, const char *caller = __builtin_FILE()) const
    {
        return answer(std::move(request), caller, [&](Lead &lead) {
            return detail::make<Body>(std::forward<Work>(work), lead, [](auto value) { return value(), Body(); });
        });
    }

    template <typename Work, detail::IfObject<Work> = 0>
    [[nodiscard]] Fallible<Result<detail::ObjectOf<Work>>> run(Request request, Work &&work,
                                                               const char *caller = __builtin_FILE()) const
    {
        using Object = detail::ObjectOf<Work>;
        using Pointer = std::shared_ptr<const Object>;
        static_assert(std::is_constructible_v<Object, detail::Made<Work>> || !std::is_reference_v<detail::Made<Work>>,
                      "the work returns a reference to what can't be copied: return a pointer or a std::shared_ptr");
        if (stored_)
            ONCEFLIGHT_FAIL(Error(ONCEFLIGHT_E_INVALID, "other processes can't share a C++ object: over a store, the work "
                                                        "returns nothing, a Body, or bytes as a std::string or std::string_view"));
        const auto make = [&](Lead &lead) {
            return detail::make<Pointer>(std::forward<Work>(work), lead, [](auto value) { return Pointer(new Object(value())); });
        };
        request.same_thread = true;
        // Before anybody waits: it may wait for a plugin that is being loaded, whose constructors may wait for this object.
        ONCEFLIGHT_TRY(detail::check(onceflight_keep_loaded(caller)));
        ONCEFLIGHT_LET(outcome, begin(request));
        ONCEFLIGHT_TRY(refuse_failure(outcome.response()));
        if (outcome.shared() || outcome.replayed()) {
            auto theirs = detail::Shared::get<Object>(outcome.response().get());
            if (!theirs)
                ONCEFLIGHT_FAIL(Error(ONCEFLIGHT_E_INVALID, "this key has a result of another type: use another key for each type"));
            return Result<Object>(outcome.shared() ? Role::shared : Role::replayed, std::move(theirs));
        }
        ONCEFLIGHT_LET(object, attempt(outcome.lead(), caller, make));
        if (outcome.bypassed())
            return Result<Object>(Role::bypassed, std::move(object));
        auto shared = detail::Shared::of(object);
        std::uint64_t followers = 0;
        const auto code = onceflight_complete_object(outcome.lead().table_.get(), outcome.lead().id(), shared.get(),
                                                     detail::Shared::destroy, &followers);
        if (code == ONCEFLIGHT_OK)
            static_cast<void>(shared.release());
        ONCEFLIGHT_LET(ran, completed(outcome.lead(), code, 0, followers));
        return Result<Object>(ran, std::move(object));
    }

    /// Drops a result that is kept. If the key is in flight, callers that wait still get its result, and the next
    /// caller leads anew.
    Fallible<void> forget(std::string_view key) const
    {
        return detail::check(onceflight_forget(handle_.get(), detail::bytes(key), key.size()));
    }

    Fallible<void> close() const { return detail::check(onceflight_table_close(handle_.get())); }
    /// The same. Then it waits until the library's threads have destroyed the objects that the table has dropped: call it
    /// before something ends that their destructors use. ONCEFLIGHT_E_TIMEOUT: that takes longer.
    Fallible<void> close_wait(Duration wait = forever) const
    {
        return detail::check(onceflight_table_close_wait(handle_.get(), detail::count(wait)));
    }

    [[nodiscard]] Fallible<onceflight_stats> stats() const
    {
        onceflight_stats stats = ONCEFLIGHT_STATS_INIT;
        ONCEFLIGHT_TRY(detail::check(onceflight_table_stats(handle_.get(), &stats)));
        return stats;
    }

    [[nodiscard]] const onceflight_table *get() const noexcept { return handle_.get(); }

private:
    friend class Queue;
    friend class Sessions;
    // Shared with leads and queues, so that each may outlive the table.
    using Handle = Lead::Handle;

    Table(onceflight_table *owned, bool stored) : handle_(owned, onceflight_table_free), stored_(stored) {}

    /// The status of a response that is an exception's text. Every language's run has the same.
    static constexpr std::int32_t FAILED = 0x6661696c; // "fail"

    static Fallible<void> refuse_failure(const Response &response)
    {
        if (!response || response.status() != FAILED)
            return Fallible<void>();
        if (const auto failure = detail::Shared::get<detail::Failure>(response.get()))
#if ONCEFLIGHT_EXCEPTIONS
            std::rethrow_exception(*failure);
#else
            return *failure;
#endif
        // Python writes JSON, and also says so that the work was done, but its result not kept.
        if (response.body().find(R"("kind": "onceflight.errors.NotKept")") != std::string_view::npos)
            ONCEFLIGHT_FAIL(Error(ONCEFLIGHT_E_NOT_KEPT, onceflight_strerror(ONCEFLIGHT_E_NOT_KEPT)));
        ONCEFLIGHT_FAIL(WorkFailed(response.body()));
    }

    template <typename Make>
    Fallible<Answer> answer(Request request, const char *caller, const Make &make) const
    {
        request.same_thread = true;
        ONCEFLIGHT_LET(outcome, begin(request));
        ONCEFLIGHT_TRY(refuse_failure(outcome.response()));
        if (detail::Shared::in(outcome.response().get()) != nullptr)
            ONCEFLIGHT_FAIL(Error(ONCEFLIGHT_E_INVALID, "this key has an object as its result: use another key for each type"));
        if (outcome.shared() || outcome.replayed())
            return Answer(outcome.shared() ? Role::shared : Role::replayed, outcome.response());
        ONCEFLIGHT_LET(body, attempt(outcome.lead(), caller, make));
        if (outcome.bypassed())
            return Answer(Role::bypassed, std::move(body));
        std::uint64_t followers = 0;
        const auto code = onceflight_complete_counted(outcome.lead().table_.get(), outcome.lead().id(), body.status,
                                                      detail::bytes(body.data), body.data.size(), &followers);
        ONCEFLIGHT_LET(ran, completed(outcome.lead(), code, body.status, followers));
        return Answer(ran, std::move(body));
    }

    /// Returns what the work makes. If it fails, the callers that wait get its failure, and the next attempt its text.
    template <typename Make>
    auto attempt(Lead &lead, const char *caller, const Make &make) const -> decltype(make(lead))
    {
#if ONCEFLIGHT_EXCEPTIONS
        try {
            return make(lead);
        } catch (const std::exception &error) {
            fail(lead, error.what(), stored_ ? nullptr : share(std::current_exception()), caller);
            throw;
        } catch (...) {
            const char *text = "the work threw something that is no std::exception";
            fail(lead, text, stored_ ? nullptr : share(std::current_exception()), caller);
            throw;
        }
#else
        auto made = make(lead);
        if (!made)
            fail(lead, made.error().what(), stored_ ? nullptr : share(made.error()), caller);
        return made;
#endif
    }

    /// Empty if there is no memory, or if the exception isn't one of C++, as that of a thread that is cancelled.
    static std::unique_ptr<detail::Shared> share(const detail::Failure &failure) noexcept
    {
#if ONCEFLIGHT_EXCEPTIONS
        try {
            return failure ? detail::Shared::of(std::make_shared<const detail::Failure>(failure)) : nullptr;
        } catch (const std::bad_alloc &) {
            return nullptr;
        }
#else
        return detail::Shared::of(std::make_shared<const detail::Failure>(failure));
#endif
    }

    /// The work may have had an effect, so the lead is abandoned: the next attempt learns of it, and a table that holds
    /// lets nobody repeat the work. If this can't abandon it, the lead's destructor does.
    static void fail(Lead &lead, std::string_view text, std::unique_ptr<detail::Shared> failure, const char *caller) noexcept
    {
        if (!lead)
            return;
        const auto *table = lead.table_.get();
        onceflight_set_failure(table, lead.id_, detail::bytes(text), text.size());
        std::uint64_t followers = 0;
        const auto abandon = [&](std::size_t len) {
            return failure ? onceflight_abandon_with_object(table, lead.id_, FAILED, detail::bytes(text), len, failure.get(),
                                                            detail::Shared::destroy, &followers)
                           : onceflight_abandon_with(table, lead.id_, FAILED, detail::bytes(text), len);
        };
        auto code = abandon(text.size());
        if (code == ONCEFLIGHT_E_TOO_LARGE)
            code = abandon(0);
        if (lead.noted(code) == ONCEFLIGHT_OK)
            static_cast<void>(failure.release());
        if (followers > 0)
            onceflight_keep_loaded(caller);
    }

    /// How a completion went that has returned `code`.
    Fallible<Ran> completed(Lead &lead, std::int32_t code, std::int32_t status, std::uint64_t followers) const
    {
        Ran ran(Role::led);
        ran.followers_ = followers;
        if (code == ONCEFLIGHT_E_TOO_LARGE) {
            ran.kept_ = false;
            const auto *table = lead.table_.get();
            code = stored_ ? onceflight_complete_unkept(table, lead.id_, status) : onceflight_decline(table, lead.id_);
        }
        if (lead.noted(code) == ONCEFLIGHT_E_STALE || code == ONCEFLIGHT_E_STORE) {
            ran.role_ = code == ONCEFLIGHT_E_STALE ? Role::overtaken : Role::unrecorded;
            return ran;
        }
        ONCEFLIGHT_TRY(detail::check(code));
        return ran;
    }

    Handle handle_;
    bool stored_;
};

/// An outcome that has arrived on a queue.
struct Event {
    std::uint64_t tag;
    Outcome outcome;
};

/// Receives the outcomes of begins that don't block. fd() is readable while one waits to be taken.
class Queue {
public:
    explicit Queue(const Table &table) : Queue(detail::must<Queue>(create(table))) {}
    [[nodiscard]] static Fallible<Queue> create(const Table &table)
    {
        onceflight_queue *queue = nullptr;
        ONCEFLIGHT_TRY(detail::check(onceflight_queue_new(&queue)));
        return Queue(table, queue);
    }

    /// Table::begin that never blocks. If the caller has to wait, the outcome is pending(), and an event follows. Over
    /// a store it always is.
    [[nodiscard]] Fallible<Outcome> begin(const Request &request, std::uint64_t tag) const
    {
        onceflight_lead lead = 0;
        onceflight_response *response = nullptr;
        const onceflight_request raw = request.raw();
        const auto code = onceflight_begin_async(table_.get(), &raw, handle_.get(), tag, &lead, &response);
        ONCEFLIGHT_TRY(detail::check(code));
        return Outcome(code, Lead(table_, lead), response);
    }

    /// Returns the next event, or nothing if none comes in time.
    [[nodiscard]] Fallible<std::optional<Event>> next(Duration timeout = {}) const
    {
        onceflight_event event = ONCEFLIGHT_EVENT_INIT;
        const auto code = onceflight_queue_next(handle_.get(), detail::count(timeout), &event);
        if (code == ONCEFLIGHT_E_TIMEOUT)
            return std::nullopt;
        ONCEFLIGHT_TRY(detail::check(code));
        return Event{event.tag, Outcome(event.outcome, Lead(table_, event.lead), event.response)};
    }

    /// Ends the waits with that tag: no event with it will come.
    Fallible<void> leave(std::uint64_t tag) const { return detail::check(onceflight_queue_leave(handle_.get(), tag)); }

    [[nodiscard]] int fd() const noexcept { return onceflight_queue_fd(handle_.get()); }
    [[nodiscard]] const onceflight_queue *get() const noexcept { return handle_.get(); }

private:
    Queue(const Table &table, onceflight_queue *owned) : table_(table.handle_), handle_(owned) {}

    std::shared_ptr<onceflight_table> table_;
    std::unique_ptr<onceflight_queue, detail::Deleter<onceflight_queue_free>> handle_;
};

/// The limits of a table of sessions. onceflight.h has the defaults. All replicas need the same.
class SessionLimits : detail::Setters {
public:
    SessionLimits &max_sessions(std::uint32_t sessions) { return set(&onceflight_session_limits::max_sessions, sessions); }
    SessionLimits &window(std::uint32_t requests) { return set(&onceflight_session_limits::window, requests); }
    SessionLimits &timeout(Duration time)
    {
        if (time.count() < 0)
            refuse(detail::negative());
        return set(&onceflight_session_limits::timeout_ms, detail::count(time));
    }
    SessionLimits &max_response_len(std::uint64_t bytes) { return set(&onceflight_session_limits::max_response_len, bytes); }
    SessionLimits &max_session_bytes(std::uint64_t bytes) { return set(&onceflight_session_limits::max_session_bytes, bytes); }
    SessionLimits &max_bytes(std::uint64_t bytes) { return set(&onceflight_session_limits::max_bytes, bytes); }

    /// A full table refuses new clients. It drops no session, whose client may still retry.
    SessionLimits &refuse_when_full() { return set(&onceflight_session_limits::refuse_when_full, 1); }

    [[nodiscard]] const onceflight_session_limits *get() const noexcept { return &raw_; }

private:
    friend class Sessions;

    SessionLimits &set(std::uint64_t onceflight_session_limits::*limit, std::uint64_t value) noexcept
    {
        raw_.*limit = value;
        return *this;
    }

    onceflight_session_limits raw_ = ONCEFLIGHT_SESSION_LIMITS_INIT;
};

/// A request of a client, as the log contains it.
struct SessionRequest {
    detail::Owned client;
    std::uint64_t incarnation = 0; ///< what register_client returned; 0: its request number 1 registers the client;
                                   ///< or ONCEFLIGHT_SEQUENTIAL
    std::uint64_t seq = 0;         ///< its number, from 1 on
    std::uint64_t ack = 0;         ///< the lowest number whose reply the client lacks; 0: none is acknowledged
    detail::Owned digest = {};     ///< 16 bytes that tell payloads apart, such as a fingerprint; empty: none
};

/// The sessions of a replicated state machine: which requests were executed, and with which responses. Only the log
/// changes them, and `now` is its time. Replicas that have applied the same log have the same sessions.
class Sessions {
public:
    explicit Sessions(const SessionLimits &limits = {}) : Sessions(detail::must<Sessions>(create(limits))) {}
    [[nodiscard]] static Fallible<Sessions> create(const SessionLimits &limits = {})
    {
        onceflight_sessions *sessions = nullptr;
        ONCEFLIGHT_TRY(limits.check());
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_with_limits(limits.get(), &sessions)));
        return Sessions(sessions);
    }
    /// Makes a table from a snapshot.
    [[nodiscard]] static Fallible<Sessions> restore(std::string_view bytes)
    {
        onceflight_sessions *sessions = nullptr;
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_restore(detail::bytes(bytes), bytes.size(), &sessions)));
        return Sessions(sessions);
    }

    /// Gives this client a session, and returns its incarnation. Draw the nonce at random: another one is another life
    /// of the client.
    Fallible<std::uint64_t> register_client(std::string_view client, std::string_view nonce, Duration now)
    {
        std::uint64_t incarnation = 0;
        ONCEFLIGHT_LET(time, detail::positive(now));
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_register(get(), detail::bytes(client), client.size(), detail::bytes(nonce),
                                                                  nonce.size(), time, &incarnation)));
        return incarnation;
    }

    /// Executes a request, unless it was executed before. `work()` returns a Body, text or bytes. If it throws, the
    /// request counts as executed, since the state may be half changed. Record its result before any other change,
    /// save or snapshot, or a retry gets TOO_LARGE.
    template <typename Work>
    Fallible<Answer> apply(const SessionRequest &request, Duration now, Work &&work)
    {
        ONCEFLIGHT_LET(replayed, begin(request, now));
        if (replayed)
            return Answer(Role::replayed, std::move(*replayed));
        const auto fail = [&](onceflight_sessions *sessions) {
            onceflight_sessions_fail(sessions, detail::bytes(request.client), request.client.size(), request.incarnation,
                                     request.seq);
        };
        std::unique_ptr<onceflight_sessions, decltype(fail)> if_it_throws(get(), fail);
        Body body = detail::body_of(std::forward<Work>(work)());
        static_cast<void>(if_it_throws.release());
        ONCEFLIGHT_TRY(record(request, body.status, body.data));
        return Answer(Role::led, std::move(body));
    }

    /// Returns the response of a request that was executed. Nothing: execute it now, and record its response.
    [[nodiscard]] Fallible<std::optional<Response>> begin(const SessionRequest &request, Duration now)
    {
        onceflight_response *response = nullptr;
        ONCEFLIGHT_LET(digest, digest_of(request));
        ONCEFLIGHT_LET(time, detail::positive(now));
        const auto code = onceflight_sessions_begin(get(), detail::bytes(request.client), request.client.size(),
                                                    request.incarnation, request.seq, request.ack, digest, time, &response);
        return replayed(code, response);
    }

    /// Records the response of the request that was begun. If it is too large, the table only remembers that the
    /// request was executed.
    Fallible<void> record(const SessionRequest &request, std::int32_t status, std::string_view body)
    {
        return detail::check(onceflight_sessions_record(get(), detail::bytes(request.client), request.client.size(),
                                                        request.incarnation, request.seq, status, detail::bytes(body),
                                                        body.size()));
    }

    /// Closes the request that was begun without a response. It is never executed again; a retry gets TOO_LARGE.
    Fallible<void> abandon(const SessionRequest &request)
    {
        return detail::check(onceflight_sessions_abandon(get(), detail::bytes(request.client), request.client.size(),
                                                         request.incarnation, request.seq));
    }

    /// Returns the response of a request, if it was executed here. Changes nothing.
    [[nodiscard]] Fallible<std::optional<Response>> peek(std::string_view client, std::uint64_t incarnation,
                                                         std::uint64_t seq) const
    {
        onceflight_response *response = nullptr;
        const auto code = onceflight_sessions_peek(get(), detail::bytes(client), client.size(), incarnation, seq, &response);
        return replayed(code, response);
    }

    /// The same, and compares the digest as `begin` does.
    [[nodiscard]] Fallible<std::optional<Response>> peek(const SessionRequest &request) const
    {
        onceflight_response *response = nullptr;
        ONCEFLIGHT_LET(digest, digest_of(request));
        const auto code = onceflight_sessions_peek_request(get(), detail::bytes(request.client), request.client.size(),
                                                           request.incarnation, request.seq, digest, &response);
        return replayed(code, response);
    }

    Fallible<void> keep_alive(std::string_view client, std::uint64_t incarnation, Duration now)
    {
        ONCEFLIGHT_LET(time, detail::positive(now));
        return detail::check(onceflight_sessions_keep_alive(get(), detail::bytes(client), client.size(), incarnation, time));
    }

    /// Ends the session of this incarnation. A late copy of the entry changes nothing.
    Fallible<void> unregister(std::string_view client, std::uint64_t incarnation)
    {
        return detail::check(onceflight_sessions_unregister_incarnation(get(), detail::bytes(client), client.size(), incarnation));
    }

    /// Changes the limits that are set. Make this an entry of the log.
    Fallible<void> set_limits(const SessionLimits &limits)
    {
        ONCEFLIGHT_TRY(limits.check());
        return detail::check(onceflight_sessions_set_limits(get(), limits.get()));
    }

    /// From here on, incarnations are unique also after a restore from a backup. A table whose log an earlier release may have
    /// begun counts until then. Make this an entry of the log when all replicas have this release.
    Fallible<void> upgrade() { return detail::check(onceflight_sessions_upgrade(get())); }

    /// Ends a client's session, whichever incarnation it is. A late copy of the entry ends the client's next session too.
    Fallible<void> unregister(std::string_view client)
    {
        return detail::check(onceflight_sessions_unregister(get(), detail::bytes(client), client.size()));
    }

    /// Drops the sessions whose timeout has passed, and returns how many.
    Fallible<std::uint64_t> expire(Duration now)
    {
        std::uint64_t expired = 0;
        ONCEFLIGHT_LET(time, detail::positive(now));
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_expire(get(), time, &expired)));
        return expired;
    }

    /// Returns a snapshot of the table, as the body of a response. Store it together with a snapshot of your state.
    [[nodiscard]] Fallible<Response> snapshot() const
    {
        onceflight_response *bytes = nullptr;
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_snapshot(get(), &bytes)));
        return Response(bytes);
    }

    /// Call this when the node leads and has applied what was committed before: `clock` goes on from the last time in the
    /// log.
    Fallible<void> start_clock() { return detail::check(onceflight_sessions_start_clock(get())); }
    /// Returns the time for the next entry that this leader proposes. It reads no wall clock.
    [[nodiscard]] Fallible<milliseconds> clock() const
    {
        std::uint64_t now = 0;
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_clock(get(), &now)));
        return milliseconds(static_cast<milliseconds::rep>(now));
    }

    /// Calls `put(client, row)` for each row that has changed since the last save, for a database of your own. Do this
    /// in the transaction that changes your state. Both are optional views. No client: the table's own row. No row:
    /// delete the client's. If the transaction doesn't commit, load the table from the database again.
    ///
    /// The first save of a table that wasn't loaded calls `delete_all()` before that, because the rows in the database
    /// belong to an earlier table.
    template <typename Put, typename DeleteAll>
    Fallible<void> save(Put &&put, DeleteAll &&delete_all)
    {
        onceflight_rows *saved = nullptr;
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_save(get(), &saved)));
        const std::unique_ptr<onceflight_rows, detail::Deleter<onceflight_rows_free>> rows(saved);
        if (onceflight_rows_replace_all(saved) != 0)
            delete_all();
        for (std::size_t index = 0; index < onceflight_rows_count(saved); ++index) {
            onceflight_slice client, row;
            ONCEFLIGHT_TRY(detail::check(onceflight_rows_at(saved, index, &client, &row)));
            put(detail::view(client), detail::view(row));
        }
        return Fallible<void>();
    }

    template <typename Put>
    Fallible<void> save(Put &&put)
    {
        return save(std::forward<Put>(put), [] {});
    }

    /// Makes a table from the rows that were saved: its own, and those of all clients in any order.
    [[nodiscard]] static Fallible<Sessions> load(std::string_view table, const std::vector<std::string_view> &rows)
    {
        onceflight_sessions *sessions = nullptr;
        const auto raw = detail::slices(rows);
        const auto code = onceflight_sessions_load(detail::bytes(table), table.size(), raw.data(), raw.size(), &sessions);
        ONCEFLIGHT_TRY(detail::check(code));
        return Sessions(sessions);
    }

    [[nodiscard]] Fallible<onceflight_session_stats> stats() const
    {
        onceflight_session_stats stats = ONCEFLIGHT_SESSION_STATS_INIT;
        ONCEFLIGHT_TRY(detail::check(onceflight_sessions_stats(get(), &stats)));
        return stats;
    }

    [[nodiscard]] onceflight_sessions *get() const noexcept { return handle_.get(); }

private:
    explicit Sessions(onceflight_sessions *owned) noexcept : handle_(owned) {}

    /// NULL: there is none.
    static Fallible<const std::uint8_t *> digest_of(const SessionRequest &request)
    {
        if (!request.digest.empty() && request.digest.size() != 16)
            ONCEFLIGHT_FAIL(Error(ONCEFLIGHT_E_INVALID, "a digest has 16 bytes"));
        return request.digest.empty() ? nullptr : detail::bytes(request.digest);
    }

    static Fallible<std::optional<Response>> replayed(std::int32_t code, onceflight_response *response)
    {
        ONCEFLIGHT_TRY(detail::check(code));
        if (code != ONCEFLIGHT_REPLAYED)
            return std::nullopt;
        return Response(response);
    }

    std::unique_ptr<onceflight_sessions, detail::Deleter<onceflight_sessions_free>> handle_;
};

namespace detail {

inline std::uint8_t *sixteen(std::string &out)
{
    out.assign(16, '\0');
    return reinterpret_cast<std::uint8_t *>(out.data());
}

} // namespace detail

/// Makes a key of 16 bytes from an HTTP request. Each header is one "Name: value". secret has 16 bytes. Without one, a
/// random one of this process is used.
[[nodiscard]] inline Fallible<std::string> request_key(const std::string &method, const std::string &url,
                                                       const std::vector<std::string_view> &headers = {},
                                                       std::string_view body = {}, const std::uint8_t *secret = nullptr)
{
    std::string key;
    const auto raw = detail::slices(headers);
    ONCEFLIGHT_TRY(detail::check(onceflight_request_key(method.c_str(), url.c_str(), raw.data(), raw.size(), detail::bytes(body),
                                                        body.size(), secret, detail::sixteen(key))));
    return key;
}

/// Makes a fingerprint of 16 bytes from the fields of a payload. secret has 16 bytes. Without one, a fixed one is used.
[[nodiscard]] inline Fallible<std::string> fingerprint(const std::vector<std::string_view> &fields,
                                                       const std::uint8_t *secret = nullptr)
{
    std::string digest;
    const auto raw = detail::slices(fields);
    ONCEFLIGHT_TRY(detail::check(onceflight_fingerprint(raw.data(), raw.size(), secret, detail::sixteen(digest))));
    return digest;
}

/// Returns the text of a SQL statement, for a transaction of your own: see onceflight_sql.
[[nodiscard]] inline Fallible<std::string> sql(const std::string &url, const std::string &statement)
{
    std::size_t size = 0;
    auto code = onceflight_sql(url.c_str(), statement.c_str(), nullptr, &size);
    std::string text(size, '\0');
    if (code == ONCEFLIGHT_E_BUFFER)
        code = onceflight_sql(url.c_str(), statement.c_str(), text.data(), &size);
    ONCEFLIGHT_TRY(detail::check(code));
    text.resize(size - 1);
    return text;
}

/// Returns the next line of the library's log, or nothing if none comes in time: see onceflight_log_next. Lines are kept from the
/// first call on.
[[nodiscard]] inline Fallible<std::optional<std::string>> next_log_line(Duration timeout = {})
{
    std::string line;
    std::size_t size = 0;
    std::int32_t code = ONCEFLIGHT_E_BUFFER;
    while (code == ONCEFLIGHT_E_BUFFER) {
        line.resize(size);
        code = onceflight_log_next(detail::count(timeout), line.data(), &size);
    }
    if (code == ONCEFLIGHT_E_TIMEOUT)
        return std::nullopt;
    ONCEFLIGHT_TRY(detail::check(code));
    line.resize(size - 1);
    return line;
}

#if !ONCEFLIGHT_EXCEPTIONS
} // namespace without_exceptions
#endif

} // namespace onceflight

#undef ONCEFLIGHT_FAIL
#undef ONCEFLIGHT_TRY
#undef ONCEFLIGHT_LET

#endif
