%% Watches the key "key" from revision 1 with eetcd, and prints each value. Arguments: HOST:PORT and the CA's file.

main([Endpoint, Ca]) ->
    ok = logger:remove_handler(default),
    ok = logger:add_handler(default, logger_std_h, #{config => #{type => standard_error}}),
    {ok, _} = application:ensure_all_started(eetcd),
    Tls = [{verify, verify_peer}, {cacertfile, Ca}, {server_name_indication, "localhost"}],
    connect(Endpoint, Tls),
    {ok, Watch, _} = eetcd_watch:watch(client, #{key => <<"key">>, start_revision => 1}, 60000),
    print_events(Watch).

%% eetcd waits one second for a connection, which a busy machine can exceed.
connect(Endpoint, Tls) ->
    case eetcd:open(client, [Endpoint], tls, Tls) of
        {ok, _} -> ok;
        {error, _} -> timer:sleep(1000), connect(Endpoint, Tls)
    end.

print_events(Watch) ->
    case eetcd_watch:watch_stream(Watch, receive Message -> Message end) of
        {ok, Next, #{events := Events}} ->
            [io:format("~s~n", [Value]) || #{kv := #{value := Value}} <- Events],
            print_events(Next);
        {more, Next} -> print_events(Next);
        unknown -> print_events(Watch)
    end.
